# shellcheck shell=bash
# Gives the example's own cluster no upstream DNS server, and removes that cluster also after a failure.
touch resolv.conf
sed -i "s|^balsa dev up\$|balsa dev up --resolv-conf $PWD/resolv.conf|" "$EXAMPLE"
trap 'if [ -e .balsa ]; then balsa dev down; fi' EXIT
