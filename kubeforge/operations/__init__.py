"""Operations on a running cluster, such as upgrades, backups and key rotation."""
