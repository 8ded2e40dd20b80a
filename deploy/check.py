#!/usr/bin/env python3
"""Checks the Helm chart against the schemas that Kubernetes has published, and lets the server check the settings of all containers.

    pip install kubernetes-validate
    python deploy/check.py target/debug/quorate       # needs helm

It also starts the relays of the chart, Compose and systemd, without servers for them. If `docker-compose` and `systemd-analyze` are
there, they check their files.
"""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

import kubernetes_validate
import yaml

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/clients"))
from support.deployed import Command, metric, of_container, of_service, of_unit, overlay, page, running
from support.helm import Object, container_of, variables_of_pod
from support.ports import free_port
from support.wait import wait_until

HERE = pathlib.Path(__file__).resolve().parent
# The oldest release that has all fields, and the newest one with a schema.
RELEASES = ("1.30", kubernetes_validate.latest_version())
SETTINGS = '{"maxmemory": "1gb", "snapshot_log_bytes": 33554432, "debug_commands": true, "sentinel_names": ["a", "b"]}'
RELAYS = "relays.shop.secret=pg,relays.b_2.secret=pg,relays.b_2.secretKey=uri,relays.b_2.files=tls,relays.b_2.install=true"
URL = "postgres://relay:word@postgres:5432/shop"
VARIANTS = (
    [],
    ["--set", "backup.url=s3://bucket/cache,backup.secret=keys,backup.env.AWS_REGION=here"],
    ["--set", "backup.url=s3://bucket/cache,backup.serviceAccount.annotations.role=backups,backup.caBundle.secret=cas"],
    ["--set", "backup.claim=backups,backup.keep=3,storage.temporarySize=5Gi"],
    ["--set", f"{RELAYS},relays.b_2.allow={{web,jobs}},relays.b_2.env.PGSSLMODE=require"],
    ["--set", "nodes=1,bootstrapNodes=1"],
    ["--set", "nodes=2,bootstrapNodes=1,settings.existing=true"],
    ["--set", "nodes=5,storage.className=fast,secret=other", "--set-json", f"settings={SETTINGS}"],
)


def helm(*arguments):
    command = ["helm", *arguments, str(HERE / "helm"), "--namespace", "shop", "--kube-version", RELEASES[0], "--set", "image=example.com/quorate:1"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def check_settings(binary, variables):
    """The server accepts the variables, and knows all of them."""
    with tempfile.TemporaryDirectory() as folder:
        pathlib.Path(folder, "password").write_text("sesame\n")
        pathlib.Path(folder, "cluster.secret").write_text("0123456789abcdef" * 2 + "\n")
        variables = {name: value.replace("/run/secrets/quorate", folder) for name, value in variables.items()}
        ran = subprocess.run([binary, "server", "--check"], env=variables, capture_output=True, text=True, check=False)
    assert ran.returncode == 0 and "is unknown" not in ran.stderr, (variables, ran.stderr)
    assert variables.keys() & {"QUORATE_REQUIREPASS_FILE", "QUORATE_PROTECTED_MODE"}, "nobody outside the container would be served"


def check_relay(command: Command, name: str, paths: tuple[str, ...] = ()) -> None:
    """With its servers down, an installation fails for that reason only. A relay waits for them, and answers at these paths."""
    port, down = free_port(), f"127.0.0.1:{free_port()}"
    with tempfile.TemporaryDirectory() as folder:
        pathlib.Path(folder, "password").write_text("sesame\n")
        places = dict.fromkeys(("postgres:5432", "cache:6379", "db1:7001", "db2:7001", "db3:7001"), down)
        command = command.local(places | {"0.0.0.0": "127.0.0.1", ":7400": f":{port}", "/run/secrets/quorate": folder})
        if "install" in command.words:
            ran = command.run()
            assert ran.returncode == 1 and f"{down} (connection refused)" in ran.stderr, ran
            return
        with running(command, port):
            wait_until("the relay tries again", lambda: metric(port, "retries_total", name) > 1)
            assert all(page(port, path) for path in paths), paths


def check_relay_pod(deployment: Object) -> None:
    name, relay = deployment["metadata"]["labels"]["app.kubernetes.io/component"], container_of(deployment)
    probes = [relay[probe]["httpGet"] for probe in ("livenessProbe", "readinessProbe")]
    assert all(relay["ports"] == [{"name": probe["port"], "containerPort": 7400}] for probe in probes), relay
    for container in (*deployment["spec"]["template"]["spec"].get("initContainers", ()), relay):
        check_relay(of_container(container, {"pg": {"url": URL, "uri": URL}}), name, tuple(probe["path"] for probe in probes))


def check_chart(binary, values):
    linted, rendered = helm("lint", "--strict", *values), helm("template", "cache", *values)
    assert linted.returncode == rendered.returncode == 0, (linted, rendered)
    found = {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(rendered.stdout)}
    for release in RELEASES:
        for resource in found.values():
            kubernetes_validate.validate(resource, release, strict=True)
    pods = found["StatefulSet", "cache"]["spec"]
    [container] = pods["template"]["spec"]["containers"]
    assert found["Service", pods["serviceName"]]["spec"]["publishNotReadyAddresses"], "a node has to find others before it is ready"
    assert container["readinessProbe"]["exec"]["command"][-1] == "caught-up", "nothing else holds up a rolling update"
    for at in range(pods["replicas"]):
        index = pods["ordinals"]["start"] + at
        variables = variables_of_pod(container, index)
        own, first = variables["QUORATE_ANNOUNCE_PEER"], variables["QUORATE_BOOTSTRAP"].split(",")
        assert own == f"cache-{index}.{pods['serviceName']}.shop.svc.cluster.local:7101" and first[at : at + 1] in ([own], []), variables
        assert variables["QUORATE_TOKEN"] == "shop/cache", variables
        check_settings(binary, variables)
    for (kind, _), resource in found.items():
        if kind == "Deployment":
            check_relay_pod(resource)


def check_compose(binary):
    services = yaml.safe_load((HERE / "docker/compose.yaml").read_text())["services"]
    assert sum("build" in service for service in services.values()) == 1, "the image is built once"
    for name, service in services.items():
        variables = service["environment"]
        assert variables["QUORATE_BOOTSTRAP"].split(",")[int(variables["QUORATE_NODE"]) - 1] == f"{name}:7101", variables
        check_settings(binary, variables)


def check_overlay() -> None:
    assert not any("build" in service for service in overlay().values()), "the image is built once"
    for service in ("relay-install", "relay"):
        check_relay(of_service(service), "quorate")
    if not shutil.which("docker-compose"):
        print("skipped: there is no docker-compose")
        return
    files = [f"--file={HERE}/docker/{file}" for file in ("compose.yaml", "compose.relay.yaml")]
    plain, both = (yaml.safe_load(subprocess.check_output(["docker-compose", *some, "config"]))["services"] for some in (files[:1], files))
    assert both.keys() - plain.keys() == overlay().keys() and all(both[name] == plain[name] for name in plain), "it only adds services"


def check_units(binary: pathlib.Path) -> None:
    assert of_unit("quorate").run().returncode == 2, "the shipped settings name no servers"
    check_relay(of_unit("shop", QUORATE_POSTGRES_URL=URL, RELAY_NODES="db1:7001,db2:7001", RELAY_OPTIONS="--metrics=0.0.0.0:7400"), "shop")
    if not shutil.which("systemd-analyze"):
        print("skipped: there is no systemd-analyze")
        return
    with tempfile.TemporaryDirectory() as folder:
        units = [pathlib.Path(folder, unit.name) for unit in HERE.glob("systemd/quorate*") if unit.suffix != ".env"]
        for unit in units:
            unit.write_text((HERE / "systemd" / unit.name).read_text().replace("/usr/bin/quorate", str(binary)))
        ran = subprocess.run(["systemd-analyze", "verify", *units], capture_output=True, text=True, check=False)
    # An unknown key is only a warning.
    assert ran.returncode == 0 and "quorate" not in ran.stderr, ran


def check_sidecar(binary: pathlib.Path) -> None:
    deployment = yaml.safe_load((HERE / "kubernetes/sidecar.yaml").read_text())
    for release in RELEASES:
        kubernetes_validate.validate(deployment, release, strict=True)
    [proxy] = deployment["spec"]["template"]["spec"]["initContainers"]
    subprocess.run([binary, *proxy["args"], "--help"], stdout=subprocess.DEVNULL, check=True)  # fails for an unknown option


def main():
    binary = pathlib.Path(sys.argv[1]).resolve()
    os.environ["QUORATE_BIN"] = str(binary)
    for values in VARIANTS:
        check_chart(binary, values)
    for wrong, expected in (("nodes=2", "at least bootstrapNodes"), ("replicas=5", "replicas")):
        refused = helm("template", "cache", "--set", wrong)
        assert refused.returncode != 0 and expected in refused.stderr, refused
    check_compose(binary)
    check_overlay()
    check_units(binary)
    check_sidecar(binary)
    print(f"the chart is valid in Kubernetes {' and '.join(RELEASES)}, and the server accepts the settings of all containers")


if __name__ == "__main__":
    main()
