# Valid samples of claims, volumes and the kinds of storage.k8s.io. No claim has the class of a volume.
- apiVersion: v1
  kind: PersistentVolumeClaim
  minimal: {spec: {accessModes: [ReadWriteOnce], storageClassName: claims, resources: {requests: {storage: 1Gi}}}}
  variants:
  - spec: {accessModes: [ReadWriteOnce, ReadOnlyMany], resources: {limits: {storage: 2Gi}},
      selector: {matchLabels: {a: b}}, volumeMode: Block, volumeName: absent, volumeAttributesClassName: absent,
      dataSource: {kind: PersistentVolumeClaim, name: a}}
  - spec: {dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: a}}
  - spec: {accessModes: [ReadWriteOncePod], dataSourceRef: {apiGroup: absent.test, kind: Absent, name: a}}
  statuses:
  - status: {phase: Pending, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, allocatedResources: {storage: 2Gi},
      allocatedResourceStatuses: {storage: NodeResizePending}, currentVolumeAttributesClassName: a,
      modifyVolumeStatus: {targetVolumeAttributesClassName: b, status: Pending},
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z",
          lastProbeTime: "2020-01-01T00:00:00Z"}, {type: B, status: "False"}]}
- apiVersion: v1
  kind: PersistentVolume
  minimal: {spec: {accessModes: [ReadWriteOnce], storageClassName: volumes, capacity: {storage: 1Gi},
      csi: {driver: a.test, volumeHandle: "${ns}"}}}
  variants:
  - spec: {persistentVolumeReclaimPolicy: Retain, volumeMode: Filesystem, mountOptions: [ro],
      volumeAttributesClassName: absent, claimRef: {namespace: "${ns}", name: absent},
      nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}]}]}},
      csi: {readOnly: true, fsType: ext4, volumeAttributes: {a: b}, controllerPublishSecretRef: {name: s, namespace: a},
        controllerExpandSecretRef: {name: s, namespace: a}, nodeStageSecretRef: {name: s, namespace: a},
        nodePublishSecretRef: {name: s, namespace: a}, nodeExpandSecretRef: {name: s, namespace: a}}}
  - spec: {persistentVolumeReclaimPolicy: Delete, volumeMode: Block}
  - spec: {csi: null, hostPath: {path: /absent, type: Directory}}
  - spec: {csi: null, local: {path: /absent, fsType: ext4},
      nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}]}]}}}
  - spec: {csi: null, nfs: {server: 127.0.0.1, path: /e, readOnly: true}}
  # What Balsa ignores or cannot mount.
  - spec: {persistentVolumeReclaimPolicy: Recycle}
  - spec: {csi: null, awsElasticBlockStore: {volumeID: v, fsType: ext4, partition: 1, readOnly: true}}
  - spec: {csi: null, azureDisk: {diskName: d, diskURI: "https://127.0.0.1:1/d", cachingMode: None, fsType: ext4,
        kind: Dedicated, readOnly: true}}
  - spec: {csi: null, azureFile: {secretName: s, secretNamespace: a, shareName: s, readOnly: true}}
  - spec: {csi: null, cephfs: {monitors: ["127.0.0.1:1"], path: /p, user: u, secretFile: /s,
        secretRef: {name: s, namespace: a}, readOnly: true}}
  - spec: {csi: null, cinder: {volumeID: v, fsType: ext4, readOnly: true, secretRef: {name: s, namespace: a}}}
  - spec: {csi: null, fc: {targetWWNs: [w], lun: 1, fsType: ext4, readOnly: true}}
  - spec: {csi: null,
      flexVolume: {driver: a/b, fsType: ext4, secretRef: {name: s, namespace: a}, readOnly: true, options: {a: b}}}
  - spec: {csi: null, flocker: {datasetName: d}}
  - spec: {csi: null, gcePersistentDisk: {pdName: d, fsType: ext4, partition: 1, readOnly: true}}
  - spec: {csi: null, glusterfs: {endpoints: e, endpointsNamespace: a, path: p, readOnly: true}}
  - spec: {csi: null, iscsi: {targetPortal: "127.0.0.1:1", iqn: "iqn.2020-01.test.a:t", lun: 1, iscsiInterface: i,
        fsType: ext4, readOnly: true, portals: ["127.0.0.1:1"], chapAuthDiscovery: true, chapAuthSession: true,
        secretRef: {name: s, namespace: a}, initiatorName: "iqn.2020-01.test.a:i"}}
  - spec: {csi: null, photonPersistentDisk: {pdID: d, fsType: ext4}}
  - spec: {csi: null, portworxVolume: {volumeID: v, fsType: ext4, readOnly: true}}
  - spec: {csi: null, quobyte: {registry: "127.0.0.1:1", volume: v, readOnly: true, user: u, group: g, tenant: t}}
  - spec: {csi: null, rbd: {monitors: ["127.0.0.1:1"], image: i, fsType: ext4, pool: p, user: u, keyring: /k,
        secretRef: {name: s, namespace: a}, readOnly: true}}
  - spec: {csi: null, scaleIO: {gateway: "https://127.0.0.1:1/", system: s, secretRef: {name: s, namespace: a},
        sslEnabled: true, protectionDomain: d, storagePool: p, storageMode: ThickProvisioned, volumeName: v,
        fsType: ext4, readOnly: true}}
  - spec: {csi: null,
      storageos: {volumeName: v, volumeNamespace: a, fsType: xfs, readOnly: true, secretRef: {name: s, namespace: a}}}
  - spec: {csi: null, vsphereVolume: {volumePath: p, fsType: ext4, storagePolicyName: p, storagePolicyID: i}}
  statuses:
  - status: {phase: Available, reason: R, message: m, lastPhaseTransitionTime: "2020-01-01T00:00:00Z"}
- apiVersion: storage.k8s.io/v1
  kind: StorageClass
  minimal: {provisioner: a.test/p}
  variants:
  - {parameters: {a: b}, reclaimPolicy: Retain, mountOptions: [ro], allowVolumeExpansion: true,
      volumeBindingMode: WaitForFirstConsumer,
      allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a, b]}]}]}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttributesClass
  minimal: {driverName: a.test, parameters: {a: b}}
- apiVersion: storage.k8s.io/v1
  kind: CSIDriver
  minimal: {spec: {}}
  variants:
  - spec: {attachRequired: false, podInfoOnMount: true, volumeLifecycleModes: [Persistent, Ephemeral],
      storageCapacity: true, fsGroupPolicy: File, requiresRepublish: true, seLinuxMount: true,
      tokenRequests: [{audience: a, expirationSeconds: 600}, {audience: b}]}
- apiVersion: storage.k8s.io/v1
  kind: CSINode
  minimal: {spec: {}}
  variants:
  - spec: {drivers: [{name: a.test, nodeID: a, topologyKeys: [zone], allocatable: {count: 8}},
        {name: b.test, nodeID: b}]}
- apiVersion: storage.k8s.io/v1
  kind: CSIStorageCapacity
  minimal: {storageClassName: absent}
  variants:
  - {nodeTopology: {matchLabels: {a: b}}, capacity: 1Ti, maximumVolumeSize: 1Gi}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  minimal: {spec: {attacher: a.test, nodeName: absent, source: {persistentVolumeName: absent}}}
  variants:
  - spec: {source: {persistentVolumeName: null,
        inlineVolumeSpec: {accessModes: [ReadWriteOnce], csi: {driver: a.test, volumeHandle: h}}}}
  statuses:
  - status: {attached: true, attachmentMetadata: {a: b}, attachError: {time: "2020-01-01T00:00:00Z", message: m},
      detachError: {time: "2020-01-01T00:00:00Z", message: m}}
