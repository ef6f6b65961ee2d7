"""A CSI driver and its provisioner for the example of docs/guides/csi.md. Volumes are directories in argv[1]."""

import json
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import csi_pb2 as csi
import grpc
import registration_pb2 as registration

NAME = "hostpath.csi.k8s.io"
published = set()


def publish(request):
    source = Path(sys.argv[1], request.volume_id)
    if request.target_path not in published:
        source.mkdir(exist_ok=True)
        os.makedirs(request.target_path, exist_ok=True)
        subprocess.run(["mount", "--bind", source, request.target_path], check=True)
        published.add(request.target_path)
    return csi.Empty()


def unpublish(request):
    if request.target_path in published:
        subprocess.run(["umount", request.target_path], check=True)
        published.discard(request.target_path)
    return csi.Empty()


def service(name, methods):
    """`methods` maps each name to its request type and its function."""
    handlers = {
        method: grpc.unary_unary_rpc_method_handler(
            lambda request, _, function=function: function(request).SerializeToString(), request_type.FromString
        )
        for method, (request_type, function) in methods.items()
    }
    return grpc.method_handlers_generic_handler(name, handlers)


def serve(worker):
    plugin = registration.PluginInfo(type="CSIPlugin", name=NAME, supported_versions=["1.0.0"])
    registrar = {
        "GetInfo": (registration.Empty, lambda _: plugin),
        "NotifyRegistrationStatus": (registration.RegistrationStatus, lambda _: registration.Empty()),
    }
    node = {
        "NodeGetInfo": (csi.Empty, lambda _: csi.Info(node_id=worker["name"])),
        "NodeGetCapabilities": (csi.Empty, lambda _: csi.Capabilities()),
        "NodePublishVolume": (csi.PublishRequest, publish),
        "NodeUnpublishVolume": (csi.UnpublishRequest, unpublish),
    }
    services = [service("pluginregistration.Registration", registrar), service("csi.v1.Node", node)]
    server = grpc.server(ThreadPoolExecutor(2), services)
    server.add_insecure_port(f"unix:{worker['kubeletDir']}/plugins_registry/hostpath.sock")
    server.start()
    return server


def provision():
    """Waits until Balsa asks this driver for the example's volume, and creates it."""
    while True:
        found = subprocess.check_output(["kubectl", "get", "pvc", "data", "--ignore-not-found", "-o", "json"])
        claim = json.loads(found or "{}")
        metadata = claim.get("metadata", {})
        if metadata.get("annotations", {}).get("volume.kubernetes.io/storage-provisioner") == NAME:
            break
        time.sleep(0.5)
    name = f"pvc-{metadata['uid']}"
    spec = {
        "accessModes": claim["spec"]["accessModes"],
        "capacity": claim["spec"]["resources"]["requests"],
        "storageClassName": claim["spec"]["storageClassName"],
        "claimRef": {key: metadata[key] for key in ["namespace", "name", "uid"]},
        "csi": {"driver": NAME, "volumeHandle": name},
    }
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
    subprocess.run(["kubectl", "create", "-f", "-"], input=json.dumps(volume).encode(), check=True)
    return name


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
configs = Path(os.environ["BALSA_DIR"], "nodes").glob("worker-*/config.yaml")
servers = [serve(json.loads(config.read_text())) for config in configs]
volume_name = None
try:
    volume_name = provision()
    signal.pause()
finally:
    if volume_name:
        subprocess.run(["kubectl", "delete", "pv", volume_name, "--timeout=10s"], check=False)
    for server in servers:
        server.stop(0).wait()
    for path in published:
        subprocess.run(["umount", path], check=False)
