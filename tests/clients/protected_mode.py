#!/usr/bin/env python3
"""Protected mode, and the credentials of nodes, in a network namespace of this script's own that has addresses beyond loopback.

    QUORATE_BIN=target/debug/quorate python tests/clients/protected_mode.py [TEST…]

The last line is "N passed, M failed"; the exit code is 1 if M > 0. Needs `unshare` and `ip`.
"""

import base64
import contextlib
import http.client
import os
import pathlib
import socket
import ssl
import subprocess
import sys
import tempfile
import traceback

from support.cuts import encode
from support.two_ports import Refused, read_reply
from support.wait import wait_until

# They exist only in the namespace, where all ports are free.
HOSTS = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
LOOPBACK, REMOTE = "127.0.0.1", HOSTS[0]
CLIENT, PEER, ADMIN, MEMCACHED, CLUSTER, PROXY = 7001, 7101, 7201, 7301, 7401, 6379


class Machine:
    """Runs processes of `quorate` in a folder, each with a name."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, arguments: str, **variables: str) -> None:
        self.stop(name)
        env = os.environ | {f"QUORATE_{key.upper()}": value for key, value in variables.items()}
        with open(self.folder / f"{name}.log", "wb") as log:
            command = [os.environ["QUORATE_BIN"], *arguments.split()]
            self.processes[name] = subprocess.Popen(command, cwd=self.folder, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def node(self, number: int, arguments: str = "", **variables: str) -> None:
        self.start(str(number), f"server --bind {HOSTS[number - 1]} --data-dir data{number} {arguments}", **variables)

    def stop(self, *names: str) -> None:
        for name in names:
            if process := self.processes.pop(name, None):
                process.kill()
                process.wait()

    def run(self, arguments: str) -> None:
        self.start("tool", arguments)
        assert self.processes["tool"].wait(60) == 0, self.log("tool")

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text()

    def wait_for_log(self, name: str, text: str) -> None:
        wait_until(f"{name} logs {text!r}", lambda: text in self.log(name), 60)


def say(link: socket.socket, *commands: str) -> str:
    """The last reply, or the first error."""
    try:
        with link.makefile("rb") as replies:
            for command in commands:
                link.sendall(encode([word.encode() for word in command.split(" ")]))
                reply = read_reply(replies)
        return str(reply)
    except Refused as error:
        return str(error)


def ask(host: str, *commands: str, port: int = CLIENT) -> str:
    with socket.create_connection((host, port), 30) as link:
        return say(link, *commands)


def wait_serves(host: str, *login: str, port: int = CLIENT) -> None:
    def serves() -> bool:
        with contextlib.suppress(OSError):
            return ask(host, *login, "SET card 4111", port=port) == "OK"
        return False

    wait_until(f"{host}:{port} serves", serves, 90)


def memcached(host: str) -> str:
    with socket.create_connection((host, MEMCACHED), 30) as link, link.makefile() as replies:
        link.sendall(b"get card\r\n")
        return replies.readline()


def http_status(host: str, path: str, login: str = "") -> int:
    with contextlib.closing(http.client.HTTPConnection(host, ADMIN, timeout=30)) as link:
        link.request("GET", path, headers={"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {})
        return link.getresponse().status


def start_everywhere(machine: Machine, **variables: str) -> None:
    ports = {"memcached": f"0.0.0.0:{MEMCACHED}", "redis_cluster": f"0.0.0.0:{CLUSTER}", "announce_peer": f"{REMOTE}:{PEER}"}
    machine.start("1", "server --bind 0.0.0.0 --data-dir data1", **ports, **variables)
    machine.start("proxy", f"proxy --listen 0.0.0.0:{PROXY} --addr {LOOPBACK}:{CLIENT}")
    wait_serves(LOOPBACK)
    wait_serves(LOOPBACK, port=PROXY)


def assert_shut_out() -> None:
    for port in (CLIENT, CLUSTER, PROXY):
        for command in ("GET card", "FLUSHALL", "AUTH default any", "HELLO 3", "RESET"):
            assert ask(REMOTE, command, port=port).startswith("DENIED"), (port, command)
        with socket.create_connection((REMOTE, port), 30) as link:
            assert all(say(link, command).startswith("DENIED") for command in ("CLIENT SETINFO LIB-NAME a", "GET card")), port
    assert "DENIED" in memcached(REMOTE)
    for path in ("/status", "/metrics", "/nodes", "/console", "/console/data"):
        assert (http_status(REMOTE, path), http_status(REMOTE, path, "default:any"), http_status(LOOPBACK, path)) == (403, 403, 200), path
    assert http_status(REMOTE, "/health/live") == 200


def without_a_password_only_loopback_is_served(machine: Machine) -> None:
    start_everywhere(machine, requirepass="")
    assert_shut_out()
    assert memcached(LOOPBACK).startswith("VALUE card") and "yes" in ask(LOOPBACK, "CONFIG GET protected-mode")
    machine.wait_for_log("1", "protected mode")
    with contextlib.ExitStack() as stack:
        early, stranger, limited = (stack.enter_context(socket.create_connection((REMOTE, CLIENT), 30)) for _ in range(3))
        assert ask(LOOPBACK, "ACL SETUSER ann on >hers +ping", "CONFIG SET requirepass sesame") == "OK"
        assert say(early, "GET card").startswith("NOAUTH") and say(limited, "AUTH ann hers") == "OK"
        assert [ask(REMOTE, "AUTH sesame", "GET card", port=port) for port in (CLIENT, PROXY)] == ["4111"] * 2
        assert http_status(REMOTE, "/metrics", "default:sesame") == 200
        # Connections that are open when the password is removed don't get in.
        assert ask(LOOPBACK, "AUTH sesame", "CONFIG SET requirepass ") == "OK"
        assert say(stranger, "GET card").startswith("DENIED") and say(limited, "AUTH default any").startswith("DENIED")
    assert_shut_out()


def protected_mode_can_be_turned_off(machine: Machine) -> None:
    start_everywhere(machine, protected_mode="no")
    assert [ask(REMOTE, "GET card", port=port) for port in (CLIENT, CLUSTER, PROXY)] == ["4111"] * 3
    assert memcached(REMOTE).startswith("VALUE card") and http_status(REMOTE, "/metrics") == 200
    machine.wait_for_log("1", "anyone who can reach")


def a_certificate_counts_as_a_password(machine: Machine) -> None:
    machine.run(f"init {REMOTE}")
    machine.run("certificate ann")
    machine.start("1", "server --config quorate.toml --node 1 --set requirepass= --set tls_client_certificates=optional")
    machine.wait_for_log("1", "protected mode")
    context = ssl.create_default_context(cafile=machine.folder / "tls/authority.pem")
    for expected in ("DENIED", "PONG"):
        with context.wrap_socket(socket.create_connection((REMOTE, CLIENT), 30), server_hostname=REMOTE) as link:
            assert say(link, "PING").startswith(expected)
        context.load_cert_chain(machine.folder / "tls/ann.pem", machine.folder / "tls/ann.key")


def assert_refused(machine: Machine, why: str, **variables: str) -> None:
    machine.node(3, f"--join {REMOTE}:{PEER}", **variables)
    machine.wait_for_log("3", why)
    machine.stop("3")


def a_node_joins_only_with_the_current_password(machine: Machine) -> None:
    machine.node(1, requirepass="old")
    wait_serves(REMOTE, "AUTH old")
    assert ask(REMOTE, "AUTH old", "ACL SETUSER ann on >hers ~* +@all -@admin") == "OK"
    assert_refused(machine, "this one has none")
    assert_refused(machine, "only with the cluster's credentials", protected_mode="no")
    assert_refused(machine, "doesn't accept this node's password", requirepass="hers")
    assert ask(REMOTE, "AUTH old", "CONFIG SET requirepass new") == "OK"
    # Also after a restart with a config that still has it.
    machine.node(1, "--existing", requirepass="old")
    wait_serves(REMOTE, "AUTH new")
    assert_refused(machine, "doesn't accept this node's password", requirepass="old")
    assert HOSTS[2] not in ask(REMOTE, "AUTH new", "QUORATE NODES")
    machine.node(2, f"--join {REMOTE}:{PEER}", requirepass="new")
    wait_serves(HOSTS[1], "AUTH new")
    assert ask(REMOTE, "AUTH new", "CONFIG SET requirepass newest") == "OK"
    machine.node(2, f"--join {REMOTE}:{PEER}", requirepass="new")
    wait_serves(HOSTS[1], "AUTH newest")


def an_open_node_admits_no_node_beyond_loopback(machine: Machine) -> None:
    start_everywhere(machine)
    start_everywhere(machine, existing="true")
    machine.start("3", f"server --bind {HOSTS[2]} --base-port 7003 --data-dir data3 --join {REMOTE}:{PEER}", protected_mode="no")
    machine.wait_for_log("3", "only with the cluster's credentials")
    machine.stop("3")
    machine.start("2", f"server --base-port 7002 --data-dir data2 --join {LOOPBACK}:{PEER}")
    wait_serves(LOOPBACK, port=7002)


def a_plain_cluster_gets_a_password_and_then_a_secret_node_by_node(machine: Machine) -> None:
    machine.run(f"init --plain {' '.join(HOSTS)}")
    (machine.folder / "secret").write_text("s" * 32)
    for node in (1, 2, 3):
        machine.start(str(node), f"server --config quorate.toml --node {node}")
    for host in HOSTS:
        wait_serves(host)
    for step in ({}, {"peers_secret_file": "secret", "peers_allow_unproven": "true"}, {"peers_secret_file": "secret"}):
        for node, host in enumerate(HOSTS, 1):
            machine.start(str(node), f"server --config quorate.toml --node {node}", requirepass="sesame", **step)
            wait_serves(host, "AUTH sesame")


TESTS = (
    without_a_password_only_loopback_is_served,
    protected_mode_can_be_turned_off,
    a_certificate_counts_as_a_password,
    a_node_joins_only_with_the_current_password,
    an_open_node_admits_no_node_beyond_loopback,
    a_plain_cluster_gets_a_password_and_then_a_secret_node_by_node,
)


def main(names: list[str]) -> None:
    assert not subprocess.check_output(["ip", "link", "show", "up"]), "the machine's own network must not be changed"
    for command in ("link set lo up", *(f"address add {host}/32 dev lo" for host in HOSTS)):
        subprocess.run(["ip", *command.split()], check=True)
    failed, tests = 0, [test for test in TESTS if not names or test.__name__ in names]
    for test in tests:
        with tempfile.TemporaryDirectory() as folder:
            machine = Machine(pathlib.Path(folder))
            try:
                test(machine)
                print(f"ok      {test.__name__}", flush=True)
            except Exception:
                failed += 1
                logs = "".join(f"--- {name}\n{machine.log(name)[-2000:]}" for name in machine.processes)
                print(f"FAILED  {test.__name__}\n{traceback.format_exc()}{logs}", flush=True)
            finally:
                machine.stop(*machine.processes)
    print(f"{len(tests) - failed} passed, {failed} failed")
    sys.exit(failed > 0)


if sys.argv[1:2] == ["--inside"]:
    main(sys.argv[2:])
else:
    os.environ["QUORATE_BIN"] = os.path.abspath(os.environ["QUORATE_BIN"])
    os.execvp("unshare", ["unshare", "--map-root-user", "--net", sys.executable, __file__, "--inside", *sys.argv[1:]])
