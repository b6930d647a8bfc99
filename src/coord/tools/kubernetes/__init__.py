"""What the pods and the Jobs of the Helm chart in `configs/chart` run."""
