# shellcheck shell=sh
# Runs inside the new system, and replaces its apt sources with packages on its disk, because the guest has no network.
# /srv/packages has what Balsa's package recommends, and Docker. /srv/newer has containerd 2.
set -eu
mkdir -p /srv/packages/partial /srv/newer
apt-get install -qq --download-only --no-install-recommends -o Dir::Cache::archives=/srv/packages \
    nftables crun containernetworking-plugins xfsprogs restic rsync docker.io docker-cli
sed -n '1s/ trixie / forky /p' /etc/apt/sources.list >/etc/apt/sources.list.d/newer.list
# The index of Debian testing expires after a week, so a snapshot mirror has an expired one. Its signature is still verified.
apt-get update -qq -o Acquire::Check-Valid-Until=false
(cd /srv/newer && apt-get download -qq -o Acquire::Check-Valid-Until=false containerd/forky)
rm /etc/apt/sources.list.d/newer.list

cd /srv/packages
for package in *.deb; do
    # apt would decode the % of an epoch in a file name.
    name=$(echo "$package" | tr -d %)
    [ "$name" = "$package" ] || mv "$package" "$name"
    dpkg-deb --field "$name"
    printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$name" "$(stat -c %s "$name")" "$(sha256sum <"$name" | cut -d ' ' -f 1)"
done >Packages
echo 'deb [trusted=yes] file:/srv/packages ./' >/etc/apt/sources.list
