# shellcheck shell=bash
# Replaces the download of the Gateway API's CRDs with definitions that have no schemas.

definition() {
  cat <<END
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: $2.gateway.networking.k8s.io
  annotations: {api-approved.kubernetes.io: "unapproved, for a test"}
spec:
  group: gateway.networking.k8s.io
  scope: $3
  names: {kind: $1, plural: $2}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
END
}

{
  definition GatewayClass gatewayclasses Cluster
  definition Gateway gateways Namespaced
  definition HTTPRoute httproutes Namespaced
} >standard-install.yaml

sed -i -E 's#https://[^ ]*/(standard-install\.yaml)#\1#' "$EXAMPLE"
if grep 'https://' "$EXAMPLE"; then
  echo "the example has a URL without a stand-in" >&2
  exit 1
fi
