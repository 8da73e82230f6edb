"""The suites of the etcd API, and clusters that take etcd's flags."""
