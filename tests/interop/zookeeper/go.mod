module holdfast/interop/zookeeper

go 1.27.0
