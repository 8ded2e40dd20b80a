#!/usr/bin/env python3
"""What the Helm chart makes of an installed release, and its backup job against real nodes. deploy/check.py checks the schemas.

    QUORATE_BIN=target/debug/quorate python tests/clients/chart.py

Needs helm, and the package `pyyaml`.
"""

import pathlib
import shutil
import subprocess
import tempfile

import yaml

from support.helm import Helm, Object, Refused, container_of, variables_of_pod
from support.pods import Pods


def exited(message: str) -> Object:
    return {"ready": False, "state": {"waiting": {}}, "lastState": {"terminated": {"exitCode": 1, "message": message}}}


READY, STARTING = {"ready": True}, {"ready": False}
# orchestrator.py gives the chart the errors of real nodes.
REMOVED = exited("a line of the log\nquorate: node 5 was removed from this cluster\n")
CRASHED = exited("INFO node 6 was removed from the cluster\nquorate: the journal could not be written\n")


def refuses(helm: Helm, why: str, **values: object) -> None:
    try:
        helm.render(**values)
    except Refused as refusal:
        assert why in str(refusal), refusal
    else:
        raise AssertionError(f"the chart accepts {values}")


def variables(helm: Helm, **values: object) -> dict[str, str]:
    return variables_of_pod(container_of(helm.render(**values)["StatefulSet"]), 1)


def only_removed_nodes_are_scaled_away(helm: Helm) -> None:
    five, staying = helm.render(nodes=5)["StatefulSet"], dict.fromkeys((1, 2, 3, 4), READY)
    for last in ({5: READY}, {5: STARTING}, {5: CRASHED}, {5: REMOVED | READY}, {}):
        helm.install(five, staying | last)
        refuses(helm, "pod cache-5 may still hold replicas", nodes=4, upgradeUnready=True)
    refuses(helm, "forceScaleIn=1", nodes=4, forceScaleIn=7)
    helm.render(nodes=4, forceScaleIn=1)
    helm.install(five, staying | {5: REMOVED})
    helm.render(nodes=4)
    refuses(helm, "pod cache-4", nodes=3)
    helm.install(five, staying | {4: REMOVED, 5: REMOVED})
    helm.render(nodes=3)
    refuses(helm, "set it to 3 again", nodes=3, bootstrapNodes=1)
    helm.install(five, staying | {1: STARTING, 5: READY})
    refuses(helm, "a node is not ready", nodes=4, forceScaleIn=1)


def a_single_node_scales_without_a_restart(helm: Helm) -> None:
    one, two = (helm.render(nodes=nodes, bootstrapNodes=1)["StatefulSet"] for nodes in (1, 2))
    assert one["spec"]["template"] == two["spec"]["template"]
    seeds = variables_of_pod(container_of(one), 1)["QUORATE_JOIN"]
    assert seeds.split(",") == [f"cache-{pod}.cache-nodes.shop.svc.cluster.local:7101" for pod in (2, 3)], seeds
    assert variables(helm, bootstrapNodes=1, settings={"join": ""})["QUORATE_JOIN"] == ""
    helm.install(two, {1: READY, 2: READY})
    refuses(helm, "pod cache-2", nodes=1, bootstrapNodes=1)


def an_upgrade_renames_pods_only_if_asked(helm: Helm) -> None:
    for domain, rest, bind in (("none", "", None), ("corp.test", ".shop.svc.corp.test", "")):
        helm.install(helm.render(clusterDomain=domain)["StatefulSet"], dict.fromkeys((1, 2, 3), READY))
        found = variables(helm)
        assert (found["QUORATE_ANNOUNCE_PEER"], found.get("QUORATE_BIND")) == (f"cache-1.cache-nodes{rest}:7101", bind), found


def reused_values_need_no_new_keys(helm: Helm) -> None:
    """With --reuse-values, the values of the old chart replace values.yaml."""
    cases: list[Object] = [{}, {"backup": {"url": "s3://bucket/x"}}]
    expected = [helm.render(**values) for values in cases]
    helm.chart = shutil.copytree(helm.chart, helm.folder / "chart")
    file = helm.chart / "values.yaml"
    new = ("backup", "clusterDomain", "forceScaleIn")
    file.write_text(yaml.safe_dump({key: value for key, value in yaml.safe_load(file.read_text()).items() if key not in new}))
    assert [helm.render(**values) for values in cases] == expected
    helm.install(helm.render(nodes=4)["StatefulSet"], dict.fromkeys((1, 2, 3, 4), READY))
    refuses(helm, "pod cache-4", nodes=3)


def pods_are_scheduled_and_given_time(helm: Helm) -> None:
    workload = helm.render()["StatefulSet"]
    assert {one["nodeTaintsPolicy"] for one in workload["spec"]["template"]["spec"]["topologySpreadConstraints"]} == {"Honor"}
    probe = container_of(workload)["startupProbe"]
    assert probe["periodSeconds"] * probe["failureThreshold"] > 7 * 86400


def backups_have_one_destination_and_are_no_nodes(helm: Helm) -> None:
    assert "CronJob" not in helm.render()
    refuses(helm, "no destination", backup={"schedule": "@daily"})
    refuses(helm, "not both", backup={"url": "s3://bucket/x", "claim": "backups"})
    refuses(helm, "s3://", backup={"url": "bucket/x"})
    found = helm.render(backup={"url": "s3://bucket/x", "secret": "keys", "keep": 3})
    job = found["CronJob"]["spec"]["jobTemplate"]
    assert container_of(job)["args"] == ["backup", "s3://bucket/x", "--keep=3", "--addr=cache:6379"]
    assert container_of(job)["envFrom"] == [{"secretRef": {"name": "keys"}}]
    for selector in (found["Service"]["spec"]["selector"], found["PodDisruptionBudget"]["spec"]["selector"]["matchLabels"]):
        assert not selector.items() <= job["spec"]["template"]["metadata"]["labels"].items()


def the_backup_job_passes_mutual_tls_and_the_password(helm: Helm) -> None:
    files = {"tls_certificate": "node-1.pem", "tls_key": "node-1.key", "tls-authority": "authority.pem"}
    settings: Object = {key: f"/run/secrets/quorate/tls/{file}" for key, file in files.items()}
    settings |= {"tls_ports": ["peer", "client", "admin"], "tls_client_certificates": "required"}
    found = helm.render(settings=settings, backup={"claim": "backups"})
    with Pods(helm.folder) as pods:
        subprocess.run([pods.binary, "init", "--tls"], cwd=pods.secrets, stdout=subprocess.DEVNULL, check=True)
        for pod in (1, 2, 3):
            pods.start(pod, container_of(found["StatefulSet"]))
        pods.wait_ready(1, 2, 3)
        job = container_of(found["CronJob"]["spec"]["jobTemplate"])
        ran = pods.run(1, job["args"], job)
        assert ran.returncode == 0, ran
        [mount] = [one["mountPath"] for one in job["volumeMounts"] if one["name"] == "backups"]
        assert list(pathlib.Path(pods.local(mount, 1)).glob("quorate/*/manifest.json"))


TESTS = (
    only_removed_nodes_are_scaled_away,
    a_single_node_scales_without_a_restart,
    an_upgrade_renames_pods_only_if_asked,
    reused_values_need_no_new_keys,
    pods_are_scheduled_and_given_time,
    backups_have_one_destination_and_are_no_nodes,
    the_backup_job_passes_mutual_tls_and_the_password,
)

if __name__ == "__main__":
    for test in TESTS:
        with tempfile.TemporaryDirectory() as folder:
            test(Helm(pathlib.Path(folder)))
        print(f"ok      {test.__name__}", flush=True)
