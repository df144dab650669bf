"""Wasm, NVIDIA's runtime, tracing, pushed images and the registry recipe, on Debian 13 with one worker.

The tests build on each other. `watch` replaces the worker near the end, and the last one turns all off.
"""

import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import bcrypt
import pytest
import yaml

from kubeforge.images import archives, cri
from tests.component.span_collector import Collector, running_collector
from tests.e2e import runtime_images
from tests.e2e.cluster import Cluster, Object, copy_inventory, eventually, idle_pod, names, pod, run, workload
from tests.e2e.watching import WatchProcess
from tests.ports import free_port
from tests.support import image_recipes
from tests.support.image_recipes import commands

PREFIX, PASSWORD, PUSHED = "10.83.7", "example-password", "localhost/shop/pushed:1"
COLLECTOR = f"{PREFIX}.1:14317"
NVIDIA = "/usr/bin/nvidia-container-runtime"
#: There is no GPU. Like the real program, this passes each call on to runc.
NVIDIA_STAND_IN = '#!/bin/sh\necho "$*" >>/run/nvidia-calls\nexec runc "$@"\n'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name="e2e-runtimes", network=f"{PREFIX}.0/24")
    inventory["all"]["children"]["workers"] = {"hosts": {"w1": {"ansible_host": f"{PREFIX}.12"}}}
    manual = (image_recipes.ROOT / "docs/images.md").read_text().replace("{{ vault_registry }}", PASSWORD)
    (registry,) = (text for text in re.findall(r"```yaml\n([^`]*)", manual) if "registry.internal" in text)
    settings = inventory["all"]["vars"]["kubeforge"]
    settings["local"]["release"] = "trixie"
    settings |= yaml.safe_load(registry)["kubeforge"] | {
        "runtimes": {"wasmtime": {}},
        "tracing": {"endpoint": COLLECTOR, "sampling_rate_per_million": 1_000_000},
        "watch": {"scan_interval": "2s", "replace_after": "10s"},
    }
    new_cluster = Cluster(tmp_path_factory.mktemp("runtimes"), "e2e-runtimes", inventory, mirror=True)
    try:
        new_cluster.up()  # The collector is not there yet, which must not matter.
        yield new_cluster
    finally:
        new_cluster.down()


@pytest.fixture(scope="module")
def shell(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> image_recipes.Shell:
    return image_recipes.Shell(tmp_path_factory.mktemp("shell"), cluster.kubeconfig)


@pytest.fixture
def collector(cluster: Cluster) -> Iterator[Collector]:
    with running_collector(COLLECTOR) as running:
        yield running


def run_pod(cluster: Cluster, name: str, image: str, *command: str, **spec: str) -> str:
    """Run a pod to its end, and return its log."""
    container: Object = {"name": "main", "image": image, **({"command": list(command)} if command else {})}
    cluster.apply(pod(name, container, restartPolicy="Never", **spec), namespace="default")
    phase = eventually(
        lambda: cluster.get("pod", name)["status"],
        lambda status: status["phase"] in ("Succeeded", "Failed"),
        seconds=90,
        what=f"the end of pod {name}",
    )["phase"]
    log = cluster.kubectl("logs", name)
    assert phase == "Succeeded", log + cluster.kubectl("describe", "pod", name)
    cluster.kubectl("delete", "pod", name)
    return log


def runtime_classes(cluster: Cluster) -> list[str]:
    return names(cluster.get("runtimeclasses")["items"])


def has_opentelemetry(cluster: Cluster, machine: str) -> bool:
    return bool(cluster.on(machine, f"{cri.PYTHON} -c 'import opentelemetry' && echo yes; :"))


def install_nvidia_stand_in(cluster: Cluster) -> None:
    cluster.on("w1", f"printf %s {shlex.quote(NVIDIA_STAND_IN)} >{NVIDIA} && chmod 755 {NVIDIA}")


def test_pod_with_only_the_runtime_class_runs_wasm(cluster: Cluster, tmp_path: Path) -> None:
    cluster.kubeforge("images push", str(runtime_images.write_wasm_image(tmp_path / "wasm.tar")), "--pin")
    log = run_pod(cluster, "wasm", runtime_images.WASM, runtimeClassName="wasmtime")
    assert log == runtime_images.GREETING
    assert f"{runtime_images.WASM} (pinned)" in cluster.kubeforge("images list").stdout


def test_api_server_and_kubelets_send_spans(cluster: Cluster, collector: Collector) -> None:
    assert has_opentelemetry(cluster, "w1")
    cluster.apply(idle_pod("traced"), namespace="default")
    eventually(
        lambda: {(item["service.name"], item.get("host.name")) for item in list(collector.resources)},
        lambda senders: senders >= {("apiserver", None), ("kubelet", "node1"), ("kubelet", "w1")},
        seconds=150,
        what="spans of all services",
    )
    cluster.kubectl("delete", "pod", "traced")


def test_registry_recipe_serves_an_image_that_was_also_pushed(
    cluster: Cluster, shell: image_recipes.Shell, tmp_path: Path
) -> None:
    busybox = next(cluster.state.glob("bundle/*/images/busybox.tar"))
    cluster.kubeforge("images push", str(busybox), "--name", PUSHED)
    archive = runtime_images.write_registry_image(tmp_path / "registry.tar")
    cluster.kubeforge("images push", str(archive), "--no-keep", "-m", "w1")
    user = f"ci:{bcrypt.hashpw(PASSWORD.encode(), bcrypt.gensalt(5)).decode()}"
    shell.run(commands("kubectl apply -f examples/registry").replace("htpasswd -nB ci", f"echo '{user}'"))

    shell.run(f"podman load -i {busybox} && podman tag localhost/kubeforge/busybox:1 shop/web:1")
    port = free_port()
    login, push = commands("podman login").replace(":5000", f":{port}").splitlines()
    forward = [image_recipes.program("kubectl"), "-n", "registry", "port-forward", "service/registry"]
    with subprocess.Popen(
        [*forward, f"{port}:5000"], env=shell.environment, stdout=subprocess.PIPE
    ) as tunnel:
        try:
            assert tunnel.stdout is not None and b"Forwarding from" in tunnel.stdout.readline()
            assert "authentication required" in shell.run(push, succeeds=False)
            shell.run(f"echo {PASSWORD} | {login} --password-stdin\n{push}")
        finally:
            tunnel.terminate()
    for node in ("node1", "w1"):
        assert (
            run_pod(cluster, "pulled", "registry.internal/shop/web:1", "echo", "hi", nodeName=node) == "hi\n"
        )
    shell.run("kubectl delete -f examples/registry.yaml")


def test_nvidia_runtime_is_found_on_the_node_that_has_it(
    cluster: Cluster, shell: image_recipes.Shell
) -> None:
    assert runtime_classes(cluster) == ["wasmtime"]
    install_nvidia_stand_in(cluster)
    content = yaml.safe_load(cluster.inventory.read_text())
    content["all"]["vars"]["kubeforge"]["container_runtime"] = {"detect_nvidia": True}
    cluster.inventory.write_text(yaml.safe_dump(content))
    # This run also shows that the policy for signed images lets `up` verify the cluster.
    shell.run("kubectl apply -f examples/signed-images.yaml")
    try:
        cluster.up()
        assert "no verified signature" in shell.run(f"kubectl run unsigned --image={PUSHED}", succeeds=False)
    finally:
        shell.run("kubectl delete -f examples/signed-images.yaml")
    assert runtime_classes(cluster) == ["nvidia", "wasmtime"]
    assert "nvidia" not in cluster.on("node1", "cat", "/etc/containerd/config.toml")
    assert run_pod(cluster, "gpu", PUSHED, "echo", "hi", runtimeClassName="nvidia") == "hi\n"
    assert " create " in cluster.on("w1", "cat", "/run/nvidia-calls")


def test_pushed_image_needs_no_registry_after_a_pull_and_a_reboot(cluster: Cluster) -> None:
    with archives.open_archive(next(cluster.state.glob("bundle/*/images/busybox.tar"))) as archive:
        (variant,) = archive.images[0].variants.values()
    record = cluster.on("w1", "cat /var/lib/kubelet/image_manager/pulled/*")
    assert "registry.internal/shop/web" in record and variant.config in record
    container = {"name": "main", "image": PUSHED, "command": ["sleep", "infinity"]}
    spec = {"terminationGracePeriodSeconds": 0, "containers": [container]}
    cluster.apply(workload("Deployment", "pushed", spec), namespace="default")
    cluster.kubectl("rollout", "status", "deployment/pushed", "--timeout=60s", seconds=70)
    cluster.power_off("w1")
    cluster.power_on("w1")
    eventually(
        lambda: cluster.get("pods", "-l", "app=pushed")["items"][0]["status"]["containerStatuses"][0],
        lambda status: status["restartCount"] > 0 and status["ready"],
        seconds=120,
        what="the container after the reboot",
    )


def test_watch_replaces_unresponsive_worker_which_gets_the_pushed_images(cluster: Cluster) -> None:
    old_uid = cluster.get("node", "w1")["metadata"]["uid"]
    with WatchProcess(cluster) as watch:
        watch.wait_for_log("\ndone in ")
        # The machine keeps running, so only its Node and SSH show that something is wrong.
        run("nsenter", "--target", str(cluster.init_pid("w1")), "--net", "ip", "link", "set", "eth0", "down")
        eventually(
            lambda: watch.log,
            lambda log: log.count("\ndone in ") > 1 or "retrying" in log,
            seconds=360,
            what="the replacement",
        )
        assert "w1: unhealthy; replacing with new machines" in watch.log
        assert watch.end() == 0
        assert "retrying" not in watch.log and "Traceback" not in watch.log, watch.log
    assert cluster.get("node", "w1")["metadata"]["uid"] != old_uid
    listing = cluster.kubeforge("images list", "-m", "w1").stdout
    assert f"{runtime_images.WASM} (pinned)" in listing and "library/registry" not in listing
    eventually(
        lambda: cluster.try_kubectl("exec", "deployment/pushed", "--", "true").returncode == 0,
        seconds=180,
        what="the pushed image on the new machine",
    )
    log = run_pod(cluster, "wasm", runtime_images.WASM, runtimeClassName="wasmtime")
    assert log == runtime_images.GREETING
    # NVIDIA's runtime went with the old machine.
    assert runtime_classes(cluster) == ["wasmtime"]


def test_settings_turn_off_after_an_interrupted_run(cluster: Cluster) -> None:
    install_nvidia_stand_in(cluster)
    content = yaml.safe_load(cluster.inventory.read_text())
    settings = content["all"]["vars"]["kubeforge"]
    del settings["runtimes"], settings["tracing"]
    settings.pop("container_runtime", None)
    cluster.inventory.write_text(yaml.safe_dump(content))
    cluster.kubeforge("images forget", "--all")
    with cluster.start_up_in_background() as first:
        assert first.stdout is not None
        steps = (line for line in first.stdout if "converge: node1: " in line)
        assert len(list(zip(range(4), steps, strict=False))) == 4
        first.send_signal(signal.SIGINT)
        output = first.stdout.read()
        assert first.wait(timeout=120) == 130, output
    cluster.up()
    assert runtime_classes(cluster) == []
    assert not list(cluster.state.glob("pushed-images/*"))
    for machine in cluster.addresses:
        files = "/etc/containerd/config.toml /var/lib/kubelet/config.yaml /etc/systemd/system/kube*.service"
        assert not re.search("wasm|nvidia|tracing", cluster.on(machine, f"cat {files}; ls /etc/kubernetes"))
        assert not has_opentelemetry(cluster, machine)
    assert "Nothing to do" in cluster.kubeforge("plan", seconds=300).stdout
