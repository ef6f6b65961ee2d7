#!/bin/bash
# base_images.sh DIRECTORY: makes stand-ins for python:3.11-slim and postgres:15 from Debian's packages, as the Docker archives
# python.tar and postgres.tar. It installs nothing on the host.
set -euo pipefail
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/out"
created=2023-11-14T22:13:20Z

# unpack NAME PACKAGE...: unpacks the packages, and those that they need to run, into a new $root.
unpack() {
    local names unused='perl|llvm|libz3|^(locales|libc-l10n|dpkg|debconf|usrmerge|passwd|libjs-.*|postgresql.*-common)$'
    root=$work/$1
    names=$(apt-get install -qq --print-uris --no-install-recommends -o Dir::State::status=/dev/null -o Dir::Cache::archives="$work" \
        bash dash coreutils libc-bin "${@:2}" | awk '{sub(/_.*/, "", $2); print $2}' | grep -Ev "$unused")
    mkdir -p "$root/usr/local/bin" "$root.packages"
    (cd "$root.packages" && xargs apt-get download -qq -o APT::Sandbox::User=root <<<"$names")
    for package in "$root.packages"/*.deb; do dpkg -x "$package" "$root"; done
    rm -rf "$root"/var/run "$root"/usr/share/{doc,info,lintian,locale,man,perl5,zoneinfo/right,postgresql/*/man} \
        "$root"/usr/lib/{*/gconv,postgresql/*/lib/{bitcode,llvmjit*}}
    ln -s /run "$root/var/run"
    echo 'root:x:0:0::/root:/bin/bash' >"$root/etc/passwd"
    echo 'root:x:0:' >"$root/etc/group"
}

# pack NAME TAG SETTINGS: writes $root as an image of one layer.
pack() {
    tar -C "$root" --sort=name --mtime=@1700000000 --owner=0 --group=0 --numeric-owner -cf "$work/layer.tar" .
    printf '{"architecture":"%s","os":"linux","config":{%s},"created":"%s","history":[{"created":"%s"}],"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(dpkg --print-architecture)" "$3" $created $created "$(sha256sum "$work/layer.tar" | cut -c-64)" >"$work/config.json"
    printf '[{"Config":"config.json","RepoTags":["docker.io/library/%s:%s"],"Layers":["layer.tar"]}]' "$1" "$2" >"$work/manifest.json"
    tar -C "$work" -cf "$work/out/$1.tar" manifest.json config.json layer.tar
}

apt-get update -qq
unpack python python3-flask gunicorn python3-psycopg2 python3-pip python-is-python3
# The real image has no compiler, so projects ask for psycopg2-binary. pip then finds all three packages installed.
info=$root/usr/lib/python3/dist-packages/psycopg2_binary-2.9.5.dist-info
mkdir "$info"
printf 'Metadata-Version: 2.1\nName: psycopg2-binary\nVersion: 2.9.5\n' >"$info/METADATA"
pack python 3.11-slim '"Cmd":["python3"],"Env":["PATH=/usr/local/bin:/usr/bin:/bin","LANG=C.UTF-8",
    "PIP_NO_INDEX=1","PIP_BREAK_SYSTEM_PACKAGES=1","PIP_DISABLE_PIP_VERSION_CHECK=1"]'

unpack postgres postgresql util-linux
mkdir -p "$root"/{run/postgresql,var/lib/postgresql/data}
echo 'postgres:x:999:999::/var/lib/postgresql:/bin/bash' >>"$root/etc/passwd"
echo 'postgres:x:999:' >>"$root/etc/group"
install /dev/stdin "$root/usr/local/bin/start" <<'END'
#!/bin/bash -eu
[ "$1" = postgres ] || exec "$@"
if ((EUID == 0)); then
    chown -R postgres: "$PGDATA" /run/postgresql
    chmod 700 "$PGDATA"
    HOME=/var/lib/postgresql exec setpriv --reuid postgres --regid postgres --clear-groups "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    initdb --username "$POSTGRES_USER" --auth trust --pwfile /dev/stdin <<<"${POSTGRES_PASSWORD:?is needed on the first start}"
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
    # As in the real image, a temporary server listens only on the Unix socket.
    pg_ctl start -o '-c listen_addresses='
    createdb --username "$POSTGRES_USER" "$POSTGRES_USER"
    pg_ctl stop
fi
exec "$@"
END
programs=$(cd "$root" && echo usr/lib/postgresql/*/bin)
pack postgres 15 '"Entrypoint":["start"],"Cmd":["postgres"],"StopSignal":"SIGINT",
    "ExposedPorts":{"5432/tcp":{}},"Volumes":{"/var/lib/postgresql/data":{}},
    "Env":["PATH=/usr/local/bin:/usr/bin:/bin:/'"$programs"'","LANG=C.UTF-8","PGDATA=/var/lib/postgresql/data"]'
mv "$work/out" "$1.partial"
mv "$1.partial" "$1"
