# shellcheck shell=bash
# A reader's context selects no namespace, so the project gets its own.
kubectl config set-context --current --namespace ''
