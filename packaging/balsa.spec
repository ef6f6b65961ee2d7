# `cargo xtask package` defines balsa_version and balsa_tree. The binary is complete, so rpmbuild must not process it.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio

Name: balsa
Version: %{balsa_version}
Release: 1
Summary: Highly available container orchestrator in one binary
License: Apache-2.0 AND LGPL-2.1-or-later
AutoReqProv: no
Requires: nftables
Requires: (iproute or iproute2)
Recommends: (containerd or containerd.io)
Recommends: crun, kmod, e2fsprogs, xfsprogs, restic, rsync

%description
Balsa serves the Kubernetes API from masters that replicate their state with
Raft, and runs containers on workers. Run "balsa init" to create a cluster,
or "balsa join" to add this host to one.

%install
mkdir -p "%{buildroot}"
cp -a "%{balsa_tree}/usr" "%{buildroot}"

%post
# Restarts the members that are running. Their containers keep running.
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    systemctl try-restart balsa-master.service balsa-worker.service || true
fi

%preun
# Data directories, configurations and keys are never removed.
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now balsa-master.service balsa-worker.service balsa-upgrade.service || true
fi

%files
/usr/bin/balsa
/usr/lib/systemd/system/balsa*
/usr/share/bash-completion/completions/balsa
/usr/share/fish/vendor_completions.d/balsa.fish
/usr/share/zsh/site-functions/_balsa
/usr/share/man/man1/balsa*
/usr/share/doc/balsa
