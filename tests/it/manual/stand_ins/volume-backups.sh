# shellcheck shell=bash
# Replaces the S3 bucket with rclone, on this host's address in the cluster's network.
s3_master=$(jq -r .address "$BALSA_DIR/nodes/master-1/config.yaml")
mkdir -p s3/my-bucket
mkfifo s3.log
rclone serve s3 --config '' --addr "${s3_master%.*}.254:0" --auth-key my-key-id,my-secret-key s3 2>s3.log &
s3_pid=$!
trap 'kill "$s3_pid"' EXIT
exec {s3_log}<s3.log
s3_url=$(grep -m1 -oE 'http://[0-9.]+:[0-9]+' <&"$s3_log")
sed -i "s|https://s3.example.com|$s3_url|" "$EXAMPLE"
