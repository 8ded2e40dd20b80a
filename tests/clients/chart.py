#!/usr/bin/env python3
"""What the Helm chart makes of an installed release, its Jobs and its relays.

    QUORATE_BIN=target/debug/quorate python tests/clients/chart.py

Needs helm, and the package `pyyaml`. deploy/check.py checks the schemas, chart_jobs.py runs the Jobs against real nodes, and
deployed_relays.py runs the relays with PostgreSQL.
"""

import pathlib
import shutil
import tempfile

import yaml

from support.helm import Helm, Object, Refused, container_of, variables_of_pod


def exited(message: str) -> Object:
    return {"ready": False, "state": {"waiting": {}}, "lastState": {"terminated": {"exitCode": 1, "message": message}}}


READY, STARTING = {"ready": True}, {"ready": False}
THREE = dict.fromkeys((1, 2, 3), READY)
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
        refuses(helm, "pod cache-5 may still hold replicas", nodes=4, upgradeUnready=1)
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


def a_single_node_restarts_once_before_it_scales(helm: Helm) -> None:
    grown = {"bootstrapNodes": 1, "settings": {"existing": True}}
    refuses(helm, "needs --set settings.existing=true", nodes=2, bootstrapNodes=1)
    helm.install(helm.render(nodes=1, bootstrapNodes=1)["StatefulSet"], {1: READY})
    refuses(helm, "takes two upgrades", nodes=2, **grown)
    one = helm.render(nodes=1, **grown)["StatefulSet"]
    helm.install(one, {1: READY})
    two = helm.render(nodes=2, **grown)["StatefulSet"]
    assert one["spec"]["template"] == two["spec"]["template"]
    seeds = variables_of_pod(container_of(one), 1)["QUORATE_JOIN"]
    assert seeds.split(",") == [f"cache-{pod}.cache-nodes.shop.svc.cluster.local:7101" for pod in (2, 3)], seeds
    assert variables(helm, nodes=1, bootstrapNodes=1, settings={"join": ""})["QUORATE_JOIN"] == ""
    helm.install(two, {1: READY, 2: READY})
    refuses(helm, "pod cache-2", nodes=1, bootstrapNodes=1)


def an_upgrade_renames_pods_only_if_asked(helm: Helm) -> None:
    for domain, rest, bind in (("none", "", None), ("corp.test", ".shop.svc.corp.test", "")):
        helm.install(helm.render(clusterDomain=domain)["StatefulSet"], THREE)
        found = variables(helm)
        assert (found["QUORATE_ANNOUNCE_PEER"], found.get("QUORATE_BIND")) == (f"cache-1.cache-nodes{rest}:7101", bind), found


def reused_values_need_no_new_keys(helm: Helm) -> None:
    """With --reuse-values, the values of the old chart replace values.yaml."""
    cases: list[Object] = [{}, {"backup": {"url": "s3://bucket/x"}}, {"relays": {"shop": {"secret": "pg"}}}]
    expected = [helm.render(**values) for values in cases]
    helm.chart = shutil.copytree(helm.chart, helm.folder / "chart")
    file = helm.chart / "values.yaml"
    new = ("backup", "clusterDomain", "forceScaleIn", "recover", "relays", "restore")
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
    assert job["spec"]["podFailurePolicy"]["rules"] == [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [3]}}]
    for selector in (found["Service"]["spec"]["selector"], found["PodDisruptionBudget"]["spec"]["selector"]["matchLabels"]):
        assert not selector.items() <= job["spec"]["template"]["metadata"]["labels"].items()


def a_web_identity_and_a_ca_reach_backups_and_restores(helm: Helm) -> None:
    helm.install(helm.render()["StatefulSet"], THREE)
    role = {"eks.amazonaws.com/role-arn": "arn:aws:iam::111122223333:role/backups"}
    items = [{"key": "ca.crt", "path": "ca.crt"}]
    cases: list[tuple[Object, Object, str, Object]] = [
        ({"annotations": role}, {"secret": "minio"}, "cache-backup", {"secret": {"secretName": "minio", "items": items}}),
        ({"annotations": role, "name": "own"}, {"configMap": "cas"}, "own", {"configMap": {"name": "cas", "items": items}}),
        ({"name": "old"}, {"configMap": "cas", "key": "a"}, "old", {"configMap": {"name": "cas", "items": [items[0] | {"key": "a"}]}}),
    ]
    for account, ca, name, volume in cases:
        found = helm.render(backup={"url": "s3://bucket/x", "serviceAccount": account, "caBundle": ca}, restore={1: {"from": "newest"}})
        created = [(one["metadata"]["name"], one["metadata"]["annotations"]) for one in found.values() if one["kind"] == "ServiceAccount"]
        assert created == ([(name, role)] if "annotations" in account else []), created
        assert "serviceAccountName" not in found["StatefulSet"]["spec"]["template"]["spec"]
        for job in (found["CronJob"]["spec"]["jobTemplate"], found["Job"]):
            pod, container = job["spec"]["template"]["spec"], container_of(job)
            assert pod["serviceAccountName"] == name and "envFrom" not in container and {"name": "bucket"} | volume in pod["volumes"], pod
            [mount] = [one["mountPath"] for one in container["volumeMounts"] if one["name"] == "bucket"]
            assert variables_of_pod(container, 0)["AWS_CA_BUNDLE"] == f"{mount}/ca.crt"
    refuses(helm, "not both", backup={"url": "s3://bucket/x", "caBundle": {"secret": "a", "configMap": "b"}})
    refuses(helm, "has no effect", backup={"url": "s3://bucket/x", "caBundle": {"key": "a"}})
    refuses(helm, "remove backup.env", backup={"url": "s3://bucket/x", "caBundle": {"secret": "a"}, "env": {"AWS_CA_BUNDLE": "/a"}})


def a_restore_is_confirmed_and_has_one_source(helm: Helm) -> None:
    newest, backup = {"from": "newest"}, {"claim": "backups", "secret": "keys"}
    refuses(helm, "only in `helm upgrade`", backup=backup, restore={1: newest})
    helm.install(helm.render()["StatefulSet"], THREE)
    other = {"from": "a.tar", "url": "s3://other/x/", "secret": "theirs", "options": ["merge", "no-users"]}
    found = helm.render(backup=backup, restore={1: other})
    restore = container_of(found["Job"])
    assert restore["args"] == ["restore", "s3://other/x/a.tar", "--merge", "--no-users", "--addr=cache:6379"], restore
    assert restore["envFrom"] == [{"secretRef": {"name": "theirs"}}] and len(restore["volumeMounts"]) == 1, restore
    assert found["CronJob"] == helm.render(backup=backup)["CronJob"]
    refuses(helm, "--set 'restore.1.from=newest,restore.1.options={skip}'", backup=backup, restore=newest | {"options": ["skip"]})
    refuses(helm, "--set 'restore.1.from=newest'", backup=backup, restore=newest | {"options": []})
    refuses(helm, "restore.2 is for another upgrade", backup=backup, restore={2: newest})
    refuses(helm, "no source", restore={1: newest})
    refuses(helm, "set restore.from", backup=backup, restore={1: {"options": ["replace"]}})
    refuses(helm, "not both", restore={1: other | {"claim": "backups"}})
    refuses(helm, "not both", restore={1: other | {"options": ["merge", "replace"]}})
    refuses(helm, "no-users", restore={1: other | {"options": ["--replace"]}})
    helm.show("Job", {"cache-restore-0": found["Job"]})
    refuses(helm, "cache-restore-0 is still restoring", restore={1: other})


def a_recovery_needs_stopped_nodes_and_only_the_survivors_volumes(helm: Helm) -> None:
    workload, request = helm.render(clusterDomain="none")["StatefulSet"], {"survivors": [1], "lost": [2, 3]}
    helm.install(workload, {1: STARTING, 2: READY, 3: STARTING})
    refuses(helm, "pod cache-2 is ready", recover=request)
    helm.install(workload, dict.fromkeys((1, 2, 3), STARTING))
    refuses(helm, "--set 'recover.1.lost={2,3},recover.1.survivors={1}' --set clusterDomain=none", recover=request)
    refuses(helm, "delete statefulset cache", recover={1: request}, upgradeUnready=1)
    refuses(helm, "set both", recover={"lost": [2, 3]})
    refuses(helm, "fewer than the 3 nodes", recover=request | {"lost": [2]})
    refuses(helm, "can't be in both", recover=request | {"survivors": [1, 2]})
    refuses(helm, "`nodes` is 3", recover=request | {"survivors": [4]})
    helm.show("StatefulSet", {})
    refuses(helm, "delete pod cache-1", recover={1: request})
    helm.show("Pod", {})
    refuses(helm, "delete pvc data-cache-3", recover={1: request})
    helm.show_claims(workload, 2)
    refuses(helm, "data-cache-1 is deleted", recover={1: request})
    helm.show_claims(workload, 1)
    refuses(helm, "To confirm it", recover=request, clusterDomain="none")
    refuses(helm, "Add --set clusterDomain", recover={1: request})
    job = helm.render(recover={1: request}, clusterDomain="none")["Job"]
    helm.show("Job", {"cache-recover-0-1": job})
    refuses(helm, "is still recovering", clusterDomain="none")


def volumes_change_only_by_the_printed_steps(helm: Helm) -> None:
    helm.install(helm.render(storage={"size": "1536Mi"})["StatefulSet"], THREE)
    helm.render(storage={"size": "1.5Gi"})
    refuses(helm, """patch pvc data-cache-3 --patch '{"spec":{"resources":{"requests":{"storage":"2G"}}}}'""", storage={"size": "2G"})
    refuses(helm, "set storage.size=1536Mi", storage={"size": "1600M"})
    refuses(helm, 'storage.className="" again', storage={"size": "1536Mi", "className": "fast"})
    refuses(helm, "/storage/size", storage={"size": "10GB"})


def pods_are_checked_without_their_stateful_set(helm: Helm) -> None:
    helm.install(helm.render(nodes=4, clusterDomain="none")["StatefulSet"], THREE | {4: STARTING})
    helm.show("StatefulSet", {})
    refuses(helm, "pod cache-4 may still hold replicas")
    refuses(helm, "a node is not ready", nodes=4)
    assert variables(helm, nodes=4, upgradeUnready=1)["QUORATE_ANNOUNCE_PEER"] == "cache-1.cache-nodes:7101"


def what_an_uninstalled_release_leaves_holds_up_no_new_one(helm: Helm) -> None:
    helm.install(helm.render(nodes=5, bootstrapNodes=5)["StatefulSet"], dict.fromkeys(range(1, 6), STARTING))
    helm.show("StatefulSet", {})
    helm.show("Service", {})
    labels = {"app.kubernetes.io/name": "quorate-recover", "app.kubernetes.io/instance": "cache"}
    failed = {"conditions": [{"type": "Failed", "status": "True"}]}
    helm.show("Job", {"cache-recover-4-1": {"metadata": {"labels": labels}, "status": failed}})
    helm.is_upgrade = False
    assert helm.render()["StatefulSet"]["spec"]["replicas"] == 3
    refuses(helm, "only in `helm upgrade`", restore={1: {"from": "newest", "claim": "backups"}})


def no_value_switches_a_check_off_for_good(helm: Helm) -> None:
    helm.install(helm.render()["StatefulSet"], THREE | {2: STARTING})
    helm.render(upgradeUnready=1)
    helm.install(helm.render(upgradeUnready=True)["StatefulSet"], THREE | {2: STARTING})
    refuses(helm, "add --set upgradeUnready=1", upgradeUnready=True)
    helm.install(helm.render(upgradeUnready=1)["StatefulSet"], THREE)
    helm.render(upgradeUnready=True)
    for override in ("upgradeUnready", "forceScaleIn"):
        refuses(helm, f"{override}=2 is for a later upgrade", **{override: 2})
    refuses(helm, "settings.bootstrap can't be changed", settings={"bootstrap": "a:7101"})


def relays_are_optional_and_select_only_their_own_pods(helm: Helm) -> None:
    without = helm.resources()
    assert "Deployment" not in helm.render() and helm.resources(relays={"shop": None}) == without
    found = helm.resources(relays={"shop": {"secret": "pg"}, "shop_2": {"secret": "pg", "secretKey": "uri", "replicas": 0}})
    assert all(one in found for one in without), "no node restarts"
    workloads = {one["metadata"]["name"]: one["spec"] for one in found if "template" in one["spec"]}
    assert {name: spec["replicas"] for name, spec in workloads.items()} == {"cache": 3, "cache-relay-shop": 2, "cache-relay-shop-2": 0}
    for one in found:
        owner, spec = one["metadata"]["name"].removesuffix("-nodes"), one["spec"]
        spread = spec["template"]["spec"]["topologySpreadConstraints"] if "template" in spec else []
        for selector in (spec["selector"], *(rule["labelSelector"] for rule in spread)):
            labels = selector.get("matchLabels", selector).items()
            assert [name for name, other in workloads.items() if labels <= other["template"]["metadata"]["labels"].items()] == [owner], one


def relays_install_only_if_asked_and_log_in_like_backups(helm: Helm) -> None:
    assert "initContainers" not in helm.render(relays={"shop": {"secret": "pg"}})["Deployment"]["spec"]["template"]["spec"]
    own = {"address": "db:1", "certificate": "/c.pem", "key": "/c.key", "env": {"QUORATE_USER": "ann"}}
    relay = own | {"secret": "pg", "files": "pg-tls", "install": True, "allow": ["web", "a: b"]}
    found = helm.render(settings={"tls_ports": "client"}, backup=own | {"claim": "backups"}, relays={"shop": relay})
    pod, backup = found["Deployment"]["spec"]["template"]["spec"], container_of(found["CronJob"]["spec"]["jobTemplate"])
    [install], [serve], options = pod["initContainers"], pod["containers"], ["--addr=db:1", "--tls", "--cert=/c.pem", "--key=/c.key"]
    assert install["args"] == ["relay", "install", "--name=shop", "--allow=web", "--allow=a: b", *options]
    assert serve["args"] == ["relay", "--name=shop", "--metrics=$(POD_IP):7400", *options]
    assert pod["securityContext"] == found["StatefulSet"]["spec"]["template"]["spec"]["securityContext"]
    secrets = {volume["name"]: volume["secret"]["secretName"] for volume in pod["volumes"]}
    for container in (install, serve):
        assert all(variable in container["env"] for variable in backup["env"]) and container["securityContext"] == backup["securityContext"]
        mounts = {mount["mountPath"]: secrets[mount["name"]] for mount in container["volumeMounts"]}
        assert mounts == {"/run/secrets/quorate": "cache", "/run/secrets/postgres": "pg-tls"}


def wrong_relays_are_refused(helm: Helm) -> None:
    for name in ("Shop", "my-shop", "shop_", "x" * 64):
        refuses(helm, "lower-case letters", relays={name: {"secret": "pg"}})
    refuses(helm, "set relays.shop.secret", relays={"shop": {}})
    refuses(helm, "applied twice", relays={"a": {"secret": "pg"}, "b": {"secret": "pg", "secretKey": "url"}})
    cases: list[tuple[str, Object]] = [
        ("is the name of a secret", {"secret": "postgres://relay@pg/shop"}),
        ("the URL comes from", {"env": {"QUORATE_POSTGRES_URL": "postgres://relay@pg/shop"}}),
        ("set QUORATE_PASSWORD_FILE", {"env": {"QUORATE_PASSWORD": "word"}}),
        ("relays.shop.install=true", {"allow": ["web"]}),
        ("relays.shop.key", {"certificate": "/c.pem"}),
        ("replicas", {"replicas": -1}),
        ("resume", {"resume": True}),
    ]
    for why, values in cases:
        refuses(helm, why, relays={"shop": {"secret": "pg"} | values})


TESTS = (
    only_removed_nodes_are_scaled_away,
    a_single_node_restarts_once_before_it_scales,
    an_upgrade_renames_pods_only_if_asked,
    reused_values_need_no_new_keys,
    pods_are_scheduled_and_given_time,
    backups_have_one_destination_and_are_no_nodes,
    a_web_identity_and_a_ca_reach_backups_and_restores,
    a_restore_is_confirmed_and_has_one_source,
    a_recovery_needs_stopped_nodes_and_only_the_survivors_volumes,
    volumes_change_only_by_the_printed_steps,
    pods_are_checked_without_their_stateful_set,
    what_an_uninstalled_release_leaves_holds_up_no_new_one,
    no_value_switches_a_check_off_for_good,
    relays_are_optional_and_select_only_their_own_pods,
    relays_install_only_if_asked_and_log_in_like_backups,
    wrong_relays_are_refused,
)

if __name__ == "__main__":
    for test in TESTS:
        with tempfile.TemporaryDirectory() as folder:
            test(Helm(pathlib.Path(folder)))
        print(f"ok      {test.__name__}", flush=True)
