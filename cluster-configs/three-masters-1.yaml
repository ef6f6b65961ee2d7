# Master 1 of a group of three. The first is created with `balsa init`; the others join with a token.
name: master-1
dataDir: /var/lib/balsa
address: 10.0.0.1
apiPort: 6443
peerPort: 6444
profile: lan
# A virtual IP for clients (IPv4 or IPv6), held by the leader. Use an unused address in the masters' network.
vip:
  address: 10.0.0.100
  prefix: 24
  interface: eth0
# The leader writes the backups, so use the same settings on all masters. The files contain secrets.
# backup:
#   directory: /mnt/backups
#   interval: 6h
#   keep: 14
