# A single master, for evaluation. It is not highly available.
name: master-1
dataDir: /var/lib/balsa
address: 10.0.0.1
