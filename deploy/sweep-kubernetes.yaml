# A sweep on Kubernetes: 200 pods, at most 50 at a time, each with its share of a million seeds. See docs/simulator/sweeps.md.
apiVersion: batch/v1
kind: Job
metadata:
  name: norn-sweep
spec:
  completionMode: Indexed
  completions: 200
  parallelism: 50
  backoffLimitPerIndex: 1
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: sweep
          image: registry.example/norn-sim
          command: [sh, -c]
          args:
            - |
              shard=$((JOB_COMPLETION_INDEX + 1))
              norn-sim sweep --seeds 1..1000001 --shard "$shard/200" --jobs 4 --json "/results/$shard.json" --resume
              # A failed seed (10 to 14) is a result, which `merge` reports. After any other error the pod runs again.
              case $? in 0|1[0-4]) ;; *) exit 1 ;; esac
          resources:
            requests: {cpu: "4", memory: 4Gi}
            limits: {cpu: "4", memory: 4Gi}
          volumeMounts:
            - {name: results, mountPath: /results}
      volumes:
        - name: results
          persistentVolumeClaim:
            claimName: norn-sweep
