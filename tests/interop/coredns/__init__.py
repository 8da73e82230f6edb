"""The scenario of CoreDNS."""
