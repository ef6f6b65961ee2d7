# Master 2 of a group of three. The first is created with `balsa init`; the others join with a token.
name: master-2
dataDir: /var/lib/balsa
address: 10.0.0.2
apiPort: 6443
peerPort: 6444
profile: lan
# A virtual IP for clients (IPv4 or IPv6), held by the leader. Use an unused address in the masters' network.
vip:
  address: 10.0.0.100
  prefix: 24
  interface: eth0
join:
  server: 10.0.0.100:6443
  token: PASTE-THE-MASTER-TOKEN-OF-balsa-token
