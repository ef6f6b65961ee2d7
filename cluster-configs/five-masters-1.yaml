# Master 1 of a group of five, which tolerates two failures. The first is created with `balsa init`.
name: master-1
dataDir: /var/lib/balsa
address: 10.0.0.1
apiPort: 6443
peerPort: 6444
profile: lan
vip:
  address: 10.0.0.100
  prefix: 24
  interface: eth0
# The networks that pods get their addresses from. Read by `balsa init`.
podNetwork: 10.224.0.0/11
