# shellcheck shell=bash
# Replaces the download of csi-driver-host-path with csi_driver.py, which serves every worker from this host.
mkdir driver
protoc -I "$REPOSITORY/crates/node/plugins/proto" --python_out driver csi.proto registration.proto
PYTHONPATH=driver /usr/bin/python3 "$REPOSITORY/tests/it/manual/stand_ins/csi_driver.py" "$PWD/driver" &
driver_pid=$!
trap 'kill "$driver_pid"; wait "$driver_pid" || true; kubectl delete csidriver hostpath.csi.k8s.io' EXIT
kubectl apply -f - <<END
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: hostpath.csi.k8s.io}
spec: {attachRequired: false, podInfoOnMount: true, fsGroupPolicy: File}
END
sed -i '/^kubectl .* -n default /d' "$EXAMPLE"
