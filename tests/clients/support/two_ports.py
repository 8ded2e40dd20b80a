"""A cluster whose nodes have a plain port and one for TLS, and a client for it that needs no library."""

import contextlib
import os
import socket
import ssl
import subprocess

from support.cuts import encode
from support.ports import free_port
from support.wait import wait_until


class Refused(Exception):
    """An error reply."""


def read_reply(replies):
    line = replies.readline().decode()
    kind, rest = line[:1], line[1:-2]
    if kind in ("-", ""):
        raise Refused(rest or "the node has closed the connection")
    if kind in "$*" and rest == "-1":
        return None
    if kind == "*":
        return [read_reply(replies) for _ in range(int(rest))]
    if kind == "$":
        return replies.read(int(rest) + 2)[:-2].decode()
    return int(rest) if kind == ":" else rest


class Cluster:
    def __init__(self, folder, nodes, password=""):
        binary, config = os.environ["QUORATE_BIN"], folder / "cluster.toml"
        self.folder, self.password, self.authority = folder, password, str(folder / "tls/authority.pem")
        self.ports, self.tls_ports = ([free_port() for _ in range(nodes)] for _ in range(2))
        folder.mkdir()
        subprocess.run([binary, "init", "--tls", "--nodes", str(max(nodes, 3)), f"{folder}/"], check=True, stdout=subprocess.DEVNULL)  # for its certificates
        as_server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        as_server.load_cert_chain(folder / "tls/node-1.pem", folder / "tls/node-1.key")
        self.contexts = as_server, ssl.create_default_context(cafile=self.authority)
        text = f'[cluster]\nname = "packages"\nshards = 4\nreplication = {min(nodes, 3)}\nreads = "local"\n[access]\nrequirepass = "{password}"\n'
        text += '[tls]\ncertificate = "tls/node-{id}.pem"\nkey = "tls/node-{id}.key"\nauthority = "tls/authority.pem"\n'
        for at in range(nodes):
            ports = {"client": self.ports[at], "tls_client": self.tls_ports[at], "peer": free_port(), "admin": free_port()}
            text += f"[[node]]\nid = {at + 1}\n" + "".join(f'{name} = "127.0.0.1:{port}"\n' for name, port in ports.items())
        config.write_text(text)
        with open(folder / "log", "ab") as log:
            commands = ([binary, "server", "--config", config, "--node", str(n), "--data-dir", folder / f"data{n}"] for n in range(1, nodes + 1))
            self.processes = [subprocess.Popen(command, stdout=log, stderr=log) for command in commands]

    def call(self, *words, db=0, node=-1):
        commands = [("AUTH", self.password)] if self.password else []
        commands += [("SELECT", db), words]
        with socket.create_connection(("127.0.0.1", self.ports[node]), 60) as link, link.makefile("rb") as replies:
            link.sendall(b"".join(encode([str(word).encode() for word in command]) for command in commands))
            return [read_reply(replies) for _ in commands][-1]

    def wait_ready(self):
        wait_until("all nodes write", self.writes)

    def writes(self):
        assert all(process.poll() is None for process in self.processes), f"a node has exited:\n{(self.folder / 'log').read_text()}"
        return self.writes_at(range(len(self.ports)))

    def writes_at(self, nodes):
        try:
            return all(self.call("SET", f"ready:{n}", 1, node=node) for node in nodes for n in range(12))
        except (OSError, Refused):
            return False

    @contextlib.contextmanager
    def without_node(self, at):
        """Kills a node, waits until the last one writes, and starts the node again afterwards."""
        self.processes[at].kill()
        self.processes[at].wait()
        try:
            wait_until("the other nodes write", lambda: self.writes_at([-1]))
            yield
        finally:
            with open(self.folder / "log", "ab") as log:
                self.processes[at] = subprocess.Popen(self.processes[at].args, stdout=log, stderr=log)
            self.wait_ready()

    def restart(self):
        self.close()
        with open(self.folder / "log", "ab") as log:
            self.processes = [subprocess.Popen(process.args, stdout=log, stderr=log) for process in self.processes]
        self.wait_ready()

    def close(self):
        for process in self.processes:
            process.kill()
            process.wait()
