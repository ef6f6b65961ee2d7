# Master 5 of a group of five, which tolerates two failures. It joins with a token.
name: master-5
dataDir: /var/lib/balsa
address: 10.0.0.5
apiPort: 6443
peerPort: 6444
profile: lan
vip:
  address: 10.0.0.100
  prefix: 24
  interface: eth0
join:
  server: 10.0.0.100:6443
  token: PASTE-THE-MASTER-TOKEN-OF-balsa-token
