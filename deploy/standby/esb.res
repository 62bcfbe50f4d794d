# DRBD 8.4. Install as /etc/drbd.d/esb.res on both machines. Replace a and b by their host names (uname -n).
resource esb {
  device /dev/drbd0;
  disk /dev/vg/esb;
  meta-disk internal;
  # A write is complete when both disks have it. The other protocols lose acknowledged messages.
  net { protocol C; }
  # When the link is cut, writes wait until the other machine is fenced.
  disk { fencing resource-and-stonith; on-io-error detach; }
  handlers {
    fence-peer "/usr/lib/drbd/crm-fence-peer.sh";
    unfence-peer "/usr/lib/drbd/crm-unfence-peer.sh";
  }
  on a { address 10.0.0.1:7789; }
  on b { address 10.0.0.2:7789; }
}
