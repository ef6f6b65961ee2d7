# shellcheck shell=bash
# Replaces Docker Hub's busybox with the host's, in an image store of this example's own.
export CONTAINERS_STORAGE_CONF=$PWD/storage.conf no_proxy='*' NO_PROXY='*'
printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/store"\nrunroot = "%s/run"\n' "$PWD" "$PWD" >"$CONTAINERS_STORAGE_CONF"
balsa dev image busybox:1.37 /bin/busybox --out busybox.tar
skopeo copy --quiet oci-archive:busybox.tar containers-storage:docker.io/library/busybox:1.37
