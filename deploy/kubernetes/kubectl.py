"""Stands in for kubectl and a cluster in test.sh: runs a StatefulSet's pods as containers, as their manifest says.

It knows only the commands of docs/operations/containers.md#run-on-kubernetes. No process stays behind: each call starts
the containers that are due. A container that fails is not restarted, so the test notices it. The environment names the
ENGINE, its NETWORK with the first three bytes of its SUBNET, and a directory for the STATE.
"""

import base64
import contextlib
import json
import os
import re
import shutil
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

import kubernetes_validate
import yaml

ENGINE, NETWORK, SUBNET = (os.environ[name] for name in ["ENGINE", "NETWORK", "SUBNET"])
STATE = Path(os.environ["STATE"])
NAMESPACE = "drachma"


def engine(*arguments):
    return subprocess.run([ENGINE, *map(str, arguments)], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def load(kind, name):
    file = STATE / f"{kind}-{name}.json"
    return json.loads(file.read_text()) if file.exists() else None


def store(resource):
    kubernetes_validate.validate(resource, "1.32", strict=True)
    (STATE / f"{resource['kind']}-{resource['metadata']['name']}.json").write_text(json.dumps(resource))


class Pod:
    def __init__(self, name):
        self.name, self.index = name, int(name.split("-")[-1])
        self.set = load("StatefulSet", "drachma")["spec"]
        self.spec = self.set["template"]["spec"]
        (self.main,) = self.spec["containers"]
        self.container = f"{NETWORK}-{name}"
        self.address = f"{SUBNET}.{100 + self.index}"

    def state(self):
        command = [ENGINE, "container", "inspect", self.container]
        found = subprocess.run(command, check=False, capture_output=True)
        return json.loads(found.stdout)[0]["State"] if found.returncode == 0 else None

    def is_behind(self, service):
        return service["selector"].items() <= self.set["template"]["metadata"]["labels"].items()

    def port(self, name):
        return next(port["containerPort"] for port in self.main["ports"] if port["name"] == name)

    def passes(self, probe):
        request = self.main[probe]["httpGet"]
        url = f"http://{self.address}:{self.port(request['port'])}{request['path']}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            opener.open(url, timeout=self.main[probe].get("timeoutSeconds", 1)).close()
        except OSError:
            return False
        return True

    def is_alive(self):
        return self.passes("startupProbe") and self.passes("livenessProbe")

    def is_ready(self):
        return self.is_alive() and self.passes("readinessProbe")

    def volumes(self):
        """Creates or updates the volumes. Returns their directories, or None while a ConfigMap or Secret is missing."""
        group, found = self.spec["securityContext"]["fsGroup"], {}
        for claim in self.set["volumeClaimTemplates"]:
            path = found[claim["metadata"]["name"]] = STATE / f"{claim['metadata']['name']}-{self.name}"
            path.mkdir(exist_ok=True)
            os.chown(path, 0, group)
            # As the most careless provisioners leave it.
            path.chmod(0o2777)
        for volume in self.spec["volumes"]:
            source = volume.get("secret") or volume["configMap"]
            is_secret = "secret" in volume
            resource = load("Secret", source["secretName"]) if is_secret else load("ConfigMap", source["name"])
            if resource is None:
                return None
            files = {name: base64.b64decode(it) if is_secret else it.encode() for name, it in resource["data"].items()}
            path = found[volume["name"]] = STATE / f"{volume['name']}-{self.name}"
            project(files, path, source.get("defaultMode", 0o644) | 0o440, group)
        return found

    def start(self, volumes):
        container = self.main
        fields = {"metadata.namespace": NAMESPACE, "metadata.labels['apps.kubernetes.io/pod-index']": str(self.index)}
        env = {}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda found: env.get(found[1], found[0]), text)

        for it in container["env"]:
            env[it["name"]] = expand(it["value"]) if "value" in it else fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
        pod, own = self.spec["securityContext"], container["securityContext"]
        options = [f"--name={self.container}", f"--workdir={container['workingDir']}"]
        options += [f"--user={pod['runAsUser']}:{pod['runAsGroup']}", f"--group-add={pod['fsGroup']}"]
        options += [f"--cap-drop={name}" for name in own["capabilities"]["drop"]]
        options += ["--read-only"] if own["readOnlyRootFilesystem"] else []
        options += [] if own["allowPrivilegeEscalation"] else ["--security-opt=no-new-privileges"]
        options += [f"--env={name}={value}" for name, value in env.items()]
        for mount in container["volumeMounts"]:
            access = "ro" if mount.get("readOnly") else "rw"
            options += [f"--volume={volumes[mount['name']]}:{mount['mountPath']}:{access}"]
        options += [f"--network={NETWORK}", f"--ip={self.address}", "--no-healthcheck"]
        # Only such a service gives names to pods that are not ready.
        name = self.set["serviceName"]
        service = load("Service", name)["spec"]
        if service.get("clusterIP") == "None" and service.get("publishNotReadyAddresses") and self.is_behind(service):
            peers = [Pod(f"drachma-{index}") for index in range(10)]
            options += [f"--add-host={peer.name}.{name}.{NAMESPACE}.svc:{peer.address}" for peer in peers]
        engine("run", "--detach", *options, container["image"], *map(expand, container["args"]))

    def reconcile(self):
        volumes = self.volumes()
        if volumes is not None and not self.state():
            self.start(volumes)

    def delete(self):
        pause = self.main["lifecycle"]["preStop"]["sleep"]["seconds"]
        time.sleep(pause)
        engine("stop", "-t", self.spec["terminationGracePeriodSeconds"] - pause, self.container)
        if self.state()["ExitCode"] != 0:
            sys.exit(f"{self.name} did not shut down gracefully")
        engine("rm", self.container)
        # A claim is only deleted once no pod uses it.
        for mark in STATE.glob(f"*-{self.name}.deleted"):
            shutil.rmtree(mark.with_suffix(""))
            mark.unlink()


def project(files, directory, mode, group):
    """Writes files as the kubelet does: they belong to root, and change at once, through the link `..data`."""
    directory.mkdir(exist_ok=True)
    if {file.name: file.read_bytes() for file in directory.glob("..data/*")} == files:
        return
    version = Path(tempfile.mkdtemp(prefix="..", dir=directory))
    version.chmod(0o755)
    for name, content in files.items():
        (version / name).write_bytes(content)
        os.chown(version / name, 0, group)
        (version / name).chmod(mode)
        if not (directory / name).is_symlink():
            (directory / name).symlink_to(f"..data/{name}")
    (directory / "..next").symlink_to(version.name)
    (directory / "..next").rename(directory / "..data")


def pods():
    found = load("StatefulSet", "drachma")
    if found is None:
        return []
    first = found["spec"]["ordinals"]["start"]
    return [Pod(f"drachma-{index}") for index in range(first, first + found["spec"]["replicas"])]


def reconcile():
    for pod in pods():
        pod.reconcile()


def read_files(options):
    paths = [Path(option.removeprefix("--from-file=")) for option in options if option.startswith("--from-file=")]
    files = [file for path in paths for file in (path.iterdir() if path.is_dir() else [path])]
    return {file.name: file.read_bytes() for file in files}


def forward(resource, ports):
    """Like the real command, it stays with one pod, and ends when that pod refuses a connection."""
    kind, name = resource.split("/")
    local, target = map(int, ports.split(":"))
    if kind == "pod":
        pod = Pod(name)
        if not pod.is_alive():
            sys.exit(f"{name} is not running")
    else:
        service = load("Service", name)["spec"]
        pod = next(pod for pod in pods() if pod.is_behind(service) and pod.is_ready())
        target = pod.port(next(port["targetPort"] for port in service["ports"] if port["port"] == target))

    def copy(source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            try:
                node = socket.create_connection((pod.address, target))
            except OSError:
                print(f"lost connection to {pod.name}", file=sys.stderr)
                os._exit(1)
            with node:
                threading.Thread(target=copy, args=(node, self.request), daemon=True).start()
                copy(self.request, node)

    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer(("127.0.0.1", local), Relay).serve_forever()


def main(words):
    match words:
        case ["apply", "--server-side", "-f", file]:
            for resource in yaml.safe_load_all(sys.stdin.read() if file == "-" else Path(file).read_text()):
                store(resource)
            reconcile()
        case ["create", "configmap", name, *options, "--dry-run=client", "-o", "yaml"]:
            data = {key: value.decode() for key, value in read_files(options).items()}
            print(yaml.dump({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}))
        case ["create", "secret", "generic", name, *options, "--dry-run=client", "-o", "yaml"]:
            data = {key: base64.b64encode(value).decode() for key, value in read_files(options).items()}
            print(yaml.dump({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}))
        case ["exec", name, "--", *command]:
            os.execvp(ENGINE, [ENGINE, "exec", Pod(name).container, *command])
        case ["wait", "--for=condition=Ready", "pod", "--all", timeout]:
            end = time.monotonic() + int(re.fullmatch(r"--timeout=(\d+)s", timeout)[1])
            while not all(pod.is_ready() for pod in pods()):
                if time.monotonic() > end:
                    sys.exit("timed out waiting for the pods")
                time.sleep(0.5)
        case ["delete", "pod", *names]:
            for name in names:
                Pod(name).delete()
            reconcile()
        case ["delete", "pvc", name, "--wait=false"] if (STATE / name).is_dir():
            (STATE / f"{name}.deleted").touch()
        case ["port-forward", resource, ports]:
            forward(resource, ports)
        case _:
            sys.exit(f"the stand-in for kubectl does not know: {' '.join(words)}")


if sys.argv[1:3] != ["--namespace", NAMESPACE]:
    sys.exit(f"the command lacks --namespace {NAMESPACE}")
main(sys.argv[3:])
