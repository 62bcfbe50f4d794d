#!/bin/sh
# Gives Pacemaker the mirror, its file system, the address of the senders, and esb. Run it once, on one machine of a
# cluster that has fence devices and a third vote. Put your address in place of 10.0.0.10.
set -eu
cib=$(mktemp)
trap 'rm -f "$cib"' EXIT
# All resources are added in one step: one without its constraints could start on the wrong machine.
pcs cluster cib "$cib"

pcs -f "$cib" property set stonith-enabled=true no-quorum-policy=stop
# A machine that comes back does not take esb back.
pcs -f "$cib" resource defaults update resource-stickiness=100

pcs -f "$cib" resource create esb-mirror ocf:linbit:drbd drbd_resource=esb \
    op monitor interval=29s role=Promoted monitor interval=31s role=Unpromoted \
    promotable promoted-max=1 promoted-node-max=1 clone-max=2 clone-node-max=1 notify=true
pcs -f "$cib" resource create esb-files ocf:heartbeat:Filesystem \
    device=/dev/drbd0 directory=/var/lib/esb fstype=ext4 --group esb-node
pcs -f "$cib" resource create esb-address ocf:heartbeat:IPaddr2 ip=10.0.0.10 cidr_netmask=24 --group esb-node
# The stop may take as long as TimeoutStopSec of the unit. A stop that times out gets the machine fenced.
pcs -f "$cib" resource create esb systemd:esb \
    op start timeout=120s stop timeout=60s monitor interval=10s timeout=60s --group esb-node

pcs -f "$cib" constraint colocation add esb-node with Promoted esb-mirror-clone INFINITY
pcs -f "$cib" constraint order promote esb-mirror-clone then start esb-node

pcs cluster cib-push "$cib" --config
