# shellcheck shell=sh
# Turns Debian's files in ./root into a server as a provider delivers it. ufw writes its rules at the first boot.
set -eu
cat >root/etc/systemd/network/10-eth0.network <<'END'
[Match]
Name=eth0
[Network]
DHCP=yes
# QEMU's DHCP server names no router for a guest that is cut off from other hosts.
Gateway=10.0.2.2
END
echo stock >root/etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 stock\n192.0.2.77 outside.example\n' >root/etc/hosts
ln -sf ../run/systemd/resolve/stub-resolv.conf root/etc/resolv.conf
chroot root systemctl disable networking apt-daily.timer apt-daily-upgrade.timer
chroot root systemctl enable systemd-networkd

# The project: each request to `web` resolves the Service `api`, and calls it.
mkdir -p root/root/shop/web/www/cgi-bin root/root/shop/api/www
cd root/root/shop
for service in web api; do
    cp ../../bin/busybox $service
    printf '%s\n' 'FROM scratch' 'COPY busybox /' 'COPY www /www' 'EXPOSE 8080' \
        'CMD ["/busybox", "sh", "-c", "trap exit TERM; /busybox httpd -f -p 8080 -h /www & wait"]' >$service/Dockerfile
done
echo 'Hello from the API' >api/www/index.html
printf '%s\n' '#!/busybox sh' 'printf "Content-Type: text/plain\r\n\r\n"' \
    '/busybox wget -q -T 20 -O - http://api:8080/' >web/www/cgi-bin/index.cgi
chmod +x web/www/cgi-bin/index.cgi
cat >compose.yaml <<'END'
services:
  web: {build: web, ports: ["80:8080"]}
  api: {build: api}
END
cat >../restricted.yaml <<'END'
apiVersion: v1
kind: Pod
metadata: {name: restricted, namespace: shop}
spec:
  restartPolicy: Never
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
  - name: c
    image: balsa.internal/shop/api:deployed
    command: [/busybox, sh, -c, 'cat /proc/self/attr/current; sleep 999 & kill $! && echo signalled; echo end']
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
END
