"""Agents started with the Kubernetes manifests in docs/operate/deploy.md form a cluster and survive failures."""

from __future__ import annotations

import json
import re
import shutil
import socket
import ssl
import subprocess
import sys
import urllib.request
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from huton._util.security.key_certificates import authorities_of
from tests.support.pages import ROOT, blocks_of
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.deployment.machines import KEY, Machine, Machines, machines

yaml = pytest.importorskip("yaml")

PODS = ("huton-0", "huton-1", "huton-2")


def manifests() -> dict[tuple[str, str], Any]:
    """Return the documented Kubernetes manifests, by kind and name."""
    (text,) = (block.text for block in blocks_of("docs/operate/deploy.md") if block.language == "yaml")
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(text)}


def pod_of(found: dict[tuple[str, str], Any]) -> dict[str, Any]:
    pod: dict[str, Any] = found["StatefulSet", "huton"]["spec"]["template"]
    return pod


def environment_of(container: dict[str, Any], pod: str, config_map: dict[str, str] | None = None) -> dict[str, str]:
    """Return a container's environment variables, expanded as Kubernetes would."""
    made: dict[str, str] = {}
    for variable in container["env"]:
        match variable.get("valueFrom"):
            case {"fieldRef": {"fieldPath": field}}:
                value = {"metadata.name": pod, "metadata.namespace": "shop"}[field]
            case {"configMapKeyRef": {"key": key, "optional": True}}:
                if config_map is None:
                    continue
                value = config_map[key]
            case _:
                value = variable["value"]
        assert isinstance(value, str), f"{variable}: Kubernetes accepts only strings"
        made[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda match: made[match[1]], value)
    return made


def start(hosts: Machines, pod: str, config_map: dict[str, str] | None = None) -> Machine:
    """Start a pod's agent, with test directories as its volumes."""
    (container,) = pod_of(manifests())["spec"]["containers"]
    mounted = {"/data": hosts.secrets.parent / pod, "/secrets": hosts.secrets}
    assert {mount["mountPath"] for mount in container["volumeMounts"]} == set(mounted)
    environment = environment_of(container, pod, config_map)
    for name, value in environment.items():
        folder = next((folder for folder in mounted if value and value.startswith(f"{folder}/")), None)
        if value and folder:
            environment[name] = value.replace(folder, str(mounted[folder]), 1)
    # Only this name of a pod resolves in every namespace.
    service = manifests()["StatefulSet", "huton"]["spec"]["serviceName"]
    environment["HUTON_REQUEST_TIMEOUT"] = str(DEADLINE_S)
    return hosts.start(f"{pod}.{service}.shop.svc", container["args"], environment)


def publish(hosts: Machines, *pods: str) -> None:
    """Make the name of the headless service resolve to *pods*."""
    hosts.alias("huton", *(f"{pod}.huton.shop.svc" for pod in pods))


def probe_status(machine: Machine, probe: dict[str, Any]) -> int:
    """Return the HTTP status of a probe. Like the kubelet, do not verify the certificate."""
    asked = probe["httpGet"]
    assert (asked["port"], asked["scheme"]) == ("http", "HTTPS")
    unverified_context = ssl.create_default_context()
    unverified_context.check_hostname, unverified_context.verify_mode = False, ssl.CERT_NONE
    try:
        with urllib.request.urlopen(
            f"https://{machine.address}:7422{asked['path']}", context=unverified_context
        ) as reply:
            return int(reply.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


@pytest.mark.real_time
@pytest.mark.slow
def test_pods_form_a_cluster_and_survive_a_lost_disk(tmp_path: Path) -> None:
    """The first pod starts before its peers are in DNS, and a fourth pod joins later."""
    (container,) = pod_of(manifests())["spec"]["containers"]
    with machines(tmp_path) as hosts:
        pods = [start(hosts, PODS[0])]
        wait_until(lambda: "HTTP clients are served" in pods[0].log.read_text(), lambda: pods[0].log.read_text())
        assert probe_status(pods[0], container["startupProbe"]) == 200
        assert probe_status(pods[0], container["livenessProbe"]) == 200
        assert probe_status(pods[0], container["readinessProbe"]) == 503
        publish(hosts, *PODS)
        pods += [start(hosts, pod) for pod in PODS[1:]]
        for pod in pods:
            pod.wait_ready()
        wait_until(lambda: probe_status(pods[0], container["readinessProbe"]) == 200)
        pods[0].client.set("0", b"greeting", b"hello")

        verifying = ssl.create_default_context(cadata=authorities_of(KEY)[0].certificate)
        names = ["huton-clients" + domain for domain in ("", ".shop", ".shop.svc", ".shop.svc.cluster.local")]
        for port, name in product((7421, 7422), [*names, "huton-0.huton.shop.svc"]):
            with socket.create_connection((pods[0].address, port)) as connection:
                verifying.wrap_socket(connection, server_hostname=name).close()

        command = [sys.executable, "-m", "huton", "status", "--data-dir", tmp_path / PODS[0] / "huton", "--json"]
        status = subprocess.check_output(command, env=pods[0].environment)
        config_map = {"cluster-id": json.loads(status)["cluster_id"]}
        publish(hosts, *PODS, "huton-3")
        pods[2].kill()
        shutil.rmtree(tmp_path / PODS[2])
        for name in (PODS[2], "huton-3"):
            pod = start(hosts, name, config_map)
            pod.wait_ready()
            assert pod.client.get("0", b"greeting") == b"hello"
        pods[1].process.terminate()
        pods[1].process.wait()
        start(hosts, PODS[1]).wait_ready()

        wait_until(lambda: {member["name"] for member in pods[0].client.members()} == {*PODS, "huton-3"})
        assert "HUTON_" not in "".join(line for line in pods[0].log.read_text().splitlines() if "Warning" in line)


@pytest.mark.real_time
@pytest.mark.long
def test_pods_scale_down_and_up_again(tmp_path: Path) -> None:
    """A pod that was scaled away returns with its old volume."""
    with machines(tmp_path) as hosts:
        publish(hosts, *PODS)
        pods = [start(hosts, pod) for pod in PODS]
        pods[0].wait_ready()
        for greeting in (b"hello", b"again"):
            pods[0].client.set("0", b"greeting", greeting)
            publish(hosts, *PODS, "huton-3")
            last = start(hosts, "huton-3")
            last.wait_ready()
            assert last.client.get("0", b"greeting") == greeting
            last.process.terminate()
            assert last.process.wait(DEADLINE_S) == 0
            publish(hosts, *PODS)


def test_the_manifests_are_consistent() -> None:
    """Every selector, port name and volume mount refers to something that exists."""
    found = manifests()
    pod, own = pod_of(found), found["StatefulSet", "huton"]["spec"]
    labels = pod["metadata"]["labels"]
    (container,) = pod["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}

    assert own["podManagementPolicy"] == "Parallel"
    # With that policy, a rolling update would not wait for a pod that is down.
    assert own["updateStrategy"] == {"type": "OnDelete"}
    assert [each["nodeTaintsPolicy"] for each in pod["spec"]["topologySpreadConstraints"]] == ["Honor"]
    assert own["selector"]["matchLabels"] == labels
    assert own["replicas"] == len(PODS) == int(environment_of(container, "")["HUTON_EXPECT"])
    members = found["Service", own["serviceName"]]["spec"]
    assert members["publishNotReadyAddresses"] is True
    for kind, name in found:
        if kind == "Service":
            assert found[kind, name]["spec"]["selector"] == labels
            assert {port["name"]: port["port"] for port in found[kind, name]["spec"]["ports"]}.items() <= ports.items()
    assert found["PodDisruptionBudget", "huton"]["spec"]["selector"]["matchLabels"] == labels
    volumes = {volume["name"] for volume in pod["spec"]["volumes"]}
    volumes |= {claim["metadata"]["name"] for claim in own["volumeClaimTemplates"]}
    assert {mount["name"] for mount in container["volumeMounts"]} == volumes
    # With service links, Kubernetes would set variables such as HUTON_CLIENTS_PORT.
    assert pod["spec"]["enableServiceLinks"] is False


def test_the_pod_meets_the_restricted_security_standard() -> None:
    """Only known fields may appear, which rules out host access, privileges and containers without these settings."""
    template = pod_of(manifests())
    pod = template["spec"]
    (container,) = pod["containers"]
    context = pod["securityContext"]

    assert set(template["metadata"]) == {"labels"}
    assert set(pod) == {"enableServiceLinks", "securityContext", "topologySpreadConstraints", "containers", "volumes"}
    assert set(context) == {"runAsNonRoot", "runAsUser", "runAsGroup", "fsGroup", "seccompProfile"}
    assert context["runAsNonRoot"] is True
    assert context["runAsUser"] > 0
    assert context["seccompProfile"] == {"type": "RuntimeDefault"}
    assert container["securityContext"] == {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    assert all(set(volume) == {"name", "secret"} for volume in pod["volumes"])
    assert not any("hostPort" in port for port in container["ports"])
    assert not any("host" in container[name]["httpGet"] for name in container if name.endswith("Probe"))


def test_the_pod_requests_resources_and_can_use_its_volumes() -> None:
    """Root owns the volumes, so the agent's user has access only through ``fsGroup``."""
    pod = pod_of(manifests())["spec"]

    assert set(pod["containers"][0]["resources"]["requests"]) == {"cpu", "memory"}
    assert pod["securityContext"]["fsGroup"] == pod["securityContext"]["runAsGroup"]
    assert [volume["secret"]["defaultMode"] for volume in pod["volumes"]] == [0o440]


def test_the_image_matches_the_manifest() -> None:
    image = dict(re.findall(r"^([A-Z]+) (.*)", (ROOT / "Dockerfile").read_text(), re.MULTILINE))
    pod = pod_of(manifests())["spec"]
    (container,) = pod["containers"]

    assert image["ENTRYPOINT"] == '["huton"]'
    assert yaml.safe_load(image["CMD"]) == container["args"]
    assert image["USER"] == "{runAsUser}:{runAsGroup}".format(**pod["securityContext"])
    assert image["EXPOSE"].split() == [str(port["containerPort"]) for port in container["ports"]]
    assert image["VOLUME"] == container["volumeMounts"][0]["mountPath"]
    assert image["ENV"] == "HUTON_DATA_DIR=" + environment_of(container, "huton-0")["HUTON_DATA_DIR"]
