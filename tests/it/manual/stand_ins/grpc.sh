# shellcheck shell=bash
# Replaces the reader, who sets the path of the source, and stops the watcher if the example fails.
export BALSA_SOURCE=$REPOSITORY
trap 'jobs -pr | xargs -r kill' EXIT
