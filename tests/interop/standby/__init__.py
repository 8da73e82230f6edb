"""The standby drill: learners at a second site are promoted, and the cluster later returns to the first site."""
