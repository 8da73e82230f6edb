"""The scenarios of the chart. Each begins and ends with three ready nodes under load."""

# The scenarios of a part share one Kubernetes cluster and one installation. Each also runs alone.
PARTS = {
    "changes": ("rollout", "unready-pod", "scaling", "reinstall"),
    "upgrade": ("upgrade", "encryption"),
    "faults": ("lost-volume", "drain", "dead-host"),
    "disasters": ("backup", "mistaken-delete", "all-volumes-lost", "majority-lost"),
    "restore": ("failed-restore",),
}
