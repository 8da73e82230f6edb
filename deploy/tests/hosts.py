"""Hosts with containerd and runc, on a network without a route out.

A host is a set of namespaces with its own /run, /var/lib, /var/log and cgroups. It can change only the kernel settings of its own network.
"""

import json
import os
import re
import resource
import signal
from pathlib import Path

import images
from deployment import tool
from harness.checks import require, retry_until, wait_until
from harness.kubernetes import Object
from harness.processes import WORK, Argument, Process, run
from workspace import UNIFIED, child_cgroups, create_cgroups, hierarchies

# The address of the check itself, the control plane and the DNS server.
GATEWAY = "10.0.0.254"
POD_NETWORK = "10.244.0.0/16"
HOST_NUMBERS = range(1, 10)
PAUSE_IMAGE = f"{images.REGISTRY}/pause:1"
CTR = ("ctr", "--namespace=k8s.io")

# What a kubelet needs on such a host. It asks for no privilege beyond those of root in a container.
KUBELET_CONFIG: Object = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "cgroupDriver": "cgroupfs",
    "failCgroupV1": False,
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
    "protectKernelDefaults": True,
    "makeIPTablesUtilChains": False,
    "resolvConf": "",
    "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    # The hosts share the machine's disk, however full it is, and cannot pull an image again.
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"memory.available": "100Mi"},
}

# Runs as process 1, in the host's directory. A kubelet insists on some machine-wide kernel settings, so it sees files in their place.
BOOT = """
echo {name} >/proc/sys/kernel/hostname
echo 1 >/proc/sys/net/ipv4/ip_forward
umount --recursive --lazy /sys
mount -t sysfs -o ro sysfs /sys
mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
{mount_cgroups}
mount -t tmpfs -o mode=755 tmpfs /run
for path in var/lib var/log etc/kubernetes; do
    mkdir -p $path
    mount --bind $path /$path
done
mount --bind /proc/sys/net /proc/sys/net
mount --rbind /proc/sys /proc/sys
mount -o remount,bind,ro /proc/sys
pretend() {{ file=$(mktemp -p /run); echo $2 >$file; mount --bind $file /proc/sys/$1; }}
pretend vm/overcommit_memory 1
pretend vm/panic_on_oom 0
pretend kernel/panic 10
pretend kernel/panic_on_oops 1
pretend kernel/keys/root_maxkeys 1000000
pretend kernel/keys/root_maxbytes 25000000
mount --make-rshared /
echo booted
exec catatonit -P
"""

CONTAINERD_CONFIG = """
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{ bin_dir = "{plugins}", conf_dir = "{directory}/cni" }}
"""


def address(number: int) -> str:
    return f"10.0.0.{number}"


def pod_subnet(number: int) -> str:
    return f"10.244.{number}.0/24"


def pod_routes(own: int = 0) -> list[str]:
    return [f"route add {pod_subnet(number)} via {address(number)}" for number in HOST_NUMBERS if number != own]


def create_network(aliases: dict[str, int] | None = None) -> None:
    """Creates the bridge, and a private /etc for the sandbox and its hosts. `aliases` are further names of hosts."""
    bridge = ["link add name hosts type bridge", f"address add {GATEWAY}/24 dev hosts", "link set dev hosts address 02:00:00:00:00:fe up"]
    run("ip", "-batch", "-", stdin="\n".join([*bridge, *pod_routes()]))
    run("mkdir", "-p", WORK / "etc/upper/kubernetes", WORK / "etc/work")
    names = {f"host{number}": number for number in HOST_NUMBERS} | (aliases or {})
    (WORK / "etc/upper/hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{address(names[name])} {name}\n" for name in names))
    (WORK / "etc/upper/resolv.conf").write_text(f"nameserver {GATEWAY}\nsearch default.svc.cluster.local cluster.local\noptions ndots:5\n")
    (WORK / "etc/upper/nsswitch.conf").write_text("hosts: files dns\n")
    run("mount", "-t", "overlay", "-o", f"lowerdir=/etc,upperdir={WORK}/etc/upper,workdir={WORK}/etc/work", "overlay", "/etc")


def pause_image() -> dict[str, Path]:
    """The image whose container holds a pod's namespaces."""
    return {PAUSE_IMAGE: images.of_program(Path(tool("catatonit")), "-P")}


class Host:
    """`archives` has the archive of each image name. The host sees only those of the sandbox's mounts that exist when it boots."""

    def __init__(self, number: int, archives: dict[str, Path]) -> None:
        self.number, self.name, self.address = number, f"host{number}", address(number)
        self.directory = WORK / self.name
        self.directory.mkdir()
        self.boot()
        self.connect()
        self.start_containerd()
        for archive in set(archives.values()):
            imported = re.findall(r"unpacking (\S+)", self.run(*CTR, "images", "import", archive))
            require(imported, f"{archive} has no named image")
            for name in {name for name in archives if archives[name] == archive} - {imported[0]}:
                self.run(*CTR, "images", "tag", imported[0], name)

    def run(self, *command: Argument, stdin: str = "") -> str:
        return run(*self.enter, *command, stdin=stdin)

    def spawn(self, program: str, *arguments: Argument) -> Process:
        return Process(f"{self.name}-{program}", *self.enter, program, *arguments)

    def write(self, name: str, content: Object) -> Path:
        """Writes a JSON file into the host's directory."""
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(json.dumps(content))
        return path

    def cut_power(self) -> None:
        """Kills every process. The link goes first, so that no peer learns of it."""
        run("ip", "link", "delete", self.name)
        os.kill(self.pid, signal.SIGKILL)
        wait_until(f"{self.name} is off", lambda: self.process.poll() is not None)

    def boot(self) -> None:
        cgroups = child_cgroups(self.name)
        create_cgroups(cgroups)
        join = ["sh", "-ec", "".join(f"echo 0 >'{cgroup}/cgroup.procs'; " for cgroup in cgroups) + 'exec "$@"', self.name]
        mounts = []
        for name, (target, _) in hierarchies().items():
            kind = "cgroup2" if name == UNIFIED else f"cgroup -o {name.replace('name=', 'none,name=')}"
            mounts.append(f"mount --mkdir -t {kind} cgroup {target}")
        script = BOOT.format(name=self.name, mount_cgroups="\n".join(mounts))
        namespaces = ["--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup"]
        unshare = ["unshare", *namespaces, "--fork", "--kill-child", "--mount-proc"]
        self.process = Process(self.name, *join, *unshare, "sh", "-ec", script, cwd=self.directory)
        self.process.wait_for_output("booted")
        self.pid = int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())
        self.enter = [*join, "nsenter", f"--target={self.pid}", *namespaces, "--wd"]

    def connect(self) -> None:
        run("ip", "link", "add", "name", self.name, "master", "hosts", "up", "type", "veth", "peer", "name", "eth0", "netns", str(self.pid))
        setup = ["link set dev lo up", f"address add {self.address}/24 dev eth0", "link set dev eth0 up"]
        self.run("ip", "-batch", "-", stdin="\n".join([*setup, f"route add default via {GATEWAY}", *pod_routes(self.number)]))

    def start_containerd(self) -> None:
        addresses = {"type": "host-local", "subnet": pod_subnet(self.number), "routes": [{"dst": "0.0.0.0/0"}]}
        self.write("cni/pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]})
        config = self.directory / "containerd.toml"
        config.write_text(CONTAINERD_CONFIG.format(pause=PAUSE_IMAGE, plugins=Path(tool("ptp")).parent, directory=self.directory))
        containerd = self.spawn("containerd", f"--config={config}")
        retry_until("containerd responds", lambda: containerd.poll() is not None or self.run(*CTR, "version"))
        containerd.require_running()
