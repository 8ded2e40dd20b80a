#!/usr/bin/env python3
"""Checks the Helm chart against the schemas that Kubernetes has published, and lets the server check the settings of all containers.

    pip install kubernetes-validate
    python deploy/check.py target/debug/quorate       # needs helm
"""

import pathlib
import subprocess
import sys
import tempfile

import kubernetes_validate
import yaml

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/clients"))
from support.helm import variables_of_pod

HERE = pathlib.Path(__file__).resolve().parent
# The oldest release that has all fields, and the newest one with a schema.
RELEASES = ("1.30", kubernetes_validate.latest_version())
SETTINGS = '{"maxmemory": "1gb", "snapshot_log_bytes": 33554432, "debug_commands": true, "sentinel_names": ["a", "b"]}'
VARIANTS = (
    [],
    ["--set", "backup.url=s3://bucket/cache,backup.secret=keys,backup.env.AWS_REGION=here"],
    ["--set", "backup.claim=backups,backup.keep=3"],
    ["--set", "nodes=1,bootstrapNodes=1"],
    ["--set", "nodes=5,storage.className=fast,secret=other", "--set-json", f"settings={SETTINGS}"],
)


def helm(*arguments):
    command = ["helm", *arguments, str(HERE / "helm"), "--namespace", "shop", "--kube-version", RELEASES[0], "--set", "image=example.com/quorate:1"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def check_settings(binary, variables):
    """The server accepts the variables, and knows all of them."""
    with tempfile.TemporaryDirectory() as folder:
        pathlib.Path(folder, "password").write_text("sesame\n")
        variables = {name: value.replace("/run/secrets/quorate", folder) for name, value in variables.items()}
        ran = subprocess.run([binary, "server", "--check"], env=variables, capture_output=True, text=True, check=False)
    assert ran.returncode == 0 and "is unknown" not in ran.stderr, (variables, ran.stderr)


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


def check_compose(binary):
    services = yaml.safe_load((HERE / "docker/compose.yaml").read_text())["services"]
    assert sum("build" in service for service in services.values()) == 1, "the image is built once"
    for name, service in services.items():
        variables = service["environment"]
        assert variables["QUORATE_BOOTSTRAP"].split(",")[int(variables["QUORATE_NODE"]) - 1] == f"{name}:7101", variables
        check_settings(binary, variables)


def check_sidecar(binary: pathlib.Path) -> None:
    deployment = yaml.safe_load((HERE / "kubernetes/sidecar.yaml").read_text())
    for release in RELEASES:
        kubernetes_validate.validate(deployment, release, strict=True)
    [proxy] = deployment["spec"]["template"]["spec"]["initContainers"]
    subprocess.run([binary, *proxy["args"], "--help"], stdout=subprocess.DEVNULL, check=True)  # fails for an unknown option


def main():
    binary = pathlib.Path(sys.argv[1]).resolve()
    for values in VARIANTS:
        check_chart(binary, values)
    for wrong, expected in (("nodes=2", "at least bootstrapNodes"), ("replicas=5", "replicas")):
        refused = helm("template", "cache", "--set", wrong)
        assert refused.returncode != 0 and expected in refused.stderr, refused
    check_compose(binary)
    check_sidecar(binary)
    print(f"the chart is valid in Kubernetes {' and '.join(RELEASES)}, and the server accepts the settings of all containers")


if __name__ == "__main__":
    main()
