# shellcheck shell=bash
# Replaces Let's Encrypt with pebble, and public DNS with a server that resolves every name to one worker.

worker=$(kubectl get nodes -o jsonpath='{.items[0].status.addresses[?(@.type=="InternalIP")].address}' | cut -d' ' -f1)
# This host's address on the cluster's link. Each cluster has its own, so the ports can be fixed.
host=$(ip -json route get "$worker" | jq -er '.[0].prefsrc')
directory=https://$host:14000/dir
ca=$PWD/ca

# The cluster must never learn the URL of a real CA.
sed -i -E "s#acmeDirectory=https://[^ ]+#acmeDirectory=$directory --from-file=acmeCA=$ca/cert#" "$EXAMPLE"
if grep -o 'https://[^ "]*' "$EXAMPLE" | grep -vFx -e "$directory" -e "https://\$DOMAIN/"; then
  echo "the example has a URL without a stand-in" >&2
  exit 1
fi

mkdir "$ca"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble -keyout "$ca/key" -out "$ca/cert" \
  -addext "subjectAltName=IP:$host" -addext basicConstraints=CA:FALSE 2>"$ca/openssl.log"
cat >"$ca/config" <<END
{"pebble": {"listenAddress": "$host:14000", "managementListenAddress": "$host:15000",
  "certificate": "$ca/cert", "privateKey": "$ca/key", "httpPort": 80, "tlsPort": 443}}
END

servers=()
stop_ca() {
  kill "${servers[@]}" || true
  if [ "$(kubectl -n kube-system get configmap balsa-edge --ignore-not-found -o jsonpath='{.data.acmeDirectory}')" = "$directory" ]; then
    kubectl -n kube-system delete configmap balsa-edge
  fi
}
trap stop_ca EXIT
pebble-challtestsrv -http01= -https01= -tlsalpn01= -defaultIPv6= -defaultIPv4="$worker" \
  -dns01="$host:8053" -management="$host:8055" &>"$ca/dns.log" &
servers+=($!)
PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config="$ca/config" -dnsserver="$host:8053" &>"$ca/pebble.log" &
servers+=($!)
curl -fsS --retry 30 --retry-delay 1 --retry-all-errors --noproxy '*' --cacert "$ca/cert" -o "$ca/root" "https://$host:15000/roots/0"

# The example's curl connects to the worker, and trusts only pebble.
printf 'cacert = "%s"\nconnect-to = "::%s:"\nnoproxy = "*"\n' "$ca/root" "$worker" >"$ca/.curlrc"
export CURL_HOME=$ca
