"""ActiveMQ Artemis on the loopback, with STOMP and its own protocol on one port."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.ports import free_port
from support.servers.catalog import DOWNLOADS
from support.servers.java import JAVA
from support.waiting import block_until

HOME = DOWNLOADS / "artemis"
USER, PASSWORD = "esb", "test:only\\7"
"""The password has the characters that other frames than CONNECT escape."""
COMMAND = (*JAVA, "-Dlog4j2.disableJmx=true")
SENDER = Path(__file__).with_name("JmsSender.java")
CLASSIC_FACTORY = "org.apache.activemq.ActiveMQConnectionFactory"
PERMISSIONS = (
    "createNonDurableQueue deleteNonDurableQueue createDurableQueue deleteDurableQueue createAddress consume send"
)
BROKER = """<configuration xmlns="urn:activemq"><core xmlns="urn:activemq:core">
<name>tests</name>
<jmx-management-enabled>false</jmx-management-enabled>
<journal-type>NIO</journal-type>
<journal-file-size>2M</journal-file-size>
<journal-buffer-timeout>100000</journal-buffer-timeout>
<max-disk-usage>-1</max-disk-usage>
<acceptors><acceptor name="all">tcp://127.0.0.1:{port}?protocols=CORE,STOMP</acceptor></acceptors>
<security-settings>
  <security-setting match="#">{permissions}<permission type="manage" roles="users"/></security-setting>
  <security-setting match="forbidden.#"><permission type="browse" roles="users"/></security-setting>
</security-settings>
<address-settings>
  <address-setting match="#">
    <dead-letter-address>DLQ</dead-letter-address>
    <auto-delete-queues>false</auto-delete-queues>
    <auto-delete-addresses>false</auto-delete-addresses>
  </address-setting>
  <address-setting match="small.#">
    <max-size-bytes>2000</max-size-bytes><address-full-policy>FAIL</address-full-policy>
  </address-setting>
  <address-setting match="twice.#"><max-delivery-attempts>2</max-delivery-attempts></address-setting>
  <address-setting match="missing.#">
    <auto-create-queues>false</auto-create-queues><auto-create-addresses>false</auto-create-addresses>
  </address-setting>
</address-settings>
<addresses><address name="DLQ"><anycast><queue name="DLQ"/></anycast></address></addresses>
</core></configuration>
"""
FILES = {
    "bootstrap.xml": '<broker xmlns="http://activemq.apache.org/schema"><jaas-security domain="activemq"/>'
    '<server configuration="file:{etc}/broker.xml"/></broker>',
    "management.xml": '<management-context xmlns="http://activemq.apache.org/schema"/>',
    "login.config": "activemq {{ org.apache.activemq.artemis.spi.core.security.jaas.PropertiesLoginModule required "
    'org.apache.activemq.jaas.properties.user="users" org.apache.activemq.jaas.properties.role="roles"; }};',
    "users": f"{USER} = " + PASSWORD.replace("\\", "\\\\"),
    "roles": f"users = {USER}",
    "log4j2.properties": "rootLogger = INFO, out\nappender.out.type = Console\nappender.out.name = out\n"
    "logger.audit.name = org.apache.activemq.audit\nlogger.audit.level = OFF",
    "broker.xml": BROKER,
}


class Artemis:
    """Queues are made on first use. Those below `forbidden.` refuse the user, those below `small.` are full after
    2 kB, those below `twice.` give up a message after two deliveries, and those below `missing.` are never made."""

    def __init__(self, folder: Path) -> None:
        self.port = free_port()
        self.url = f"stomp://127.0.0.1:{self.port}"
        self.log = folder / "output"
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None
        permissions = "".join(f'<permission type="{name}" roles="users"/>' for name in PERMISSIONS.split())
        (etc := folder / "etc").mkdir()
        for name, text in FILES.items():
            (etc / name).write_text(text.format(etc=etc, port=self.port, permissions=permissions))

    def start(self) -> None:
        """Returns when the broker serves, with the messages that it had before."""
        with self.log.open("wb") as log:
            process = self._process = subprocess.Popen(self._command("run"), cwd=self._folder, stdout=log, stderr=log)
        block_until(lambda: process.poll() is not None or b"AMQ221007" in self.log.read_bytes(), seconds=300)
        assert process.poll() is None, self.log.read_text()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def restart(self) -> None:
        self.kill()
        self.start()

    def jms(self, *words: str) -> str:
        """Runs `producer` or `consumer`, the JMS clients of Artemis, and returns the output."""
        login = ("--url", f"tcp://127.0.0.1:{self.port}", "--user", USER, "--password", PASSWORD)
        done = subprocess.run(self._command(*words, *login), capture_output=True, text=True, timeout=300, check=True)
        return done.stdout

    def send_each_kind(self) -> None:
        """Fills the queues `jms.*` of JmsSender.java."""
        factory = "org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory"
        text = SENDER.read_text().replace("jakarta.jms", "javax.jms").replace(CLASSIC_FACTORY, factory)
        (source := self._folder / SENDER.name).write_text(text)
        url = f"tcp://127.0.0.1:{self.port}"
        arguments = (url, f"{url}?compressLargeMessage=true", USER, PASSWORD)
        subprocess.run(
            [*COMMAND, "-Dfile.encoding=UTF-8", "-cp", f"{HOME}/lib/*", source, *arguments], timeout=300, check=True
        )

    def _command(self, *words: str) -> list[str]:
        places = {
            "artemis.home": HOME,
            "artemis.instance": self._folder,
            "java.io.tmpdir": self._folder,
            "java.security.auth.login.config": self._folder / "etc" / "login.config",
            "file.encoding": "UTF-8",
        }
        main = ("-cp", str(HOME / "lib" / "artemis-boot.jar"), "org.apache.activemq.artemis.boot.Artemis")
        return [*COMMAND, *(f"-D{name}={value}" for name, value in places.items()), *main, *words]


@contextmanager
def running_artemis(folder: Path) -> Iterator[Artemis]:
    server = Artemis(folder)
    try:
        server.start()
        yield server
    finally:
        server.kill()
