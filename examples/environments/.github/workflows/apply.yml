# Applies the plans of a merged pull request, first to staging and then to production.
name: apply
on:
  pull_request:
    types: [closed]
    branches: [main]
permissions:
  actions: read
  contents: read
jobs:
  apply:
    if: github.event.pull_request.merged
    strategy:
      max-parallel: 1
      matrix:
        cluster: [staging, production]
    runs-on: [self-hosted, kubeforge]
    environment: ${{ matrix.cluster }}
    timeout-minutes: 180
    env:
      CLUSTER: ${{ matrix.cluster }}
      ANSIBLE_VAULT_PASSWORD_FILE: vault-password.sh
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1  # v7.0.1
        with:
          ref: ${{ github.event.pull_request.merge_commit_sha }}
      - name: Fetch the reviewed plan
        env:
          GH_TOKEN: ${{ github.token }}
          COMMIT: ${{ github.event.pull_request.head.sha }}
        run: |
          id=$(gh run list --workflow plan.yml --commit "$COMMIT" --status success --limit 1 --json databaseId --jq '.[].databaseId')
          gh run download "${id:?the last commit of the pull request has no plan}" --name "plan-$CLUSTER"
      - name: Apply
        env:
          SSH_KEY: ${{ secrets.SSH_KEY }}
          VAULT_PASSWORD: ${{ secrets.VAULT_PASSWORD }}
        run: |
          export ANSIBLE_PRIVATE_KEY_FILE="$RUNNER_TEMP/ssh-key"
          (umask 077 && printf '%s\n' "$SSH_KEY" > "$ANSIBLE_PRIVATE_KEY_FILE")
          # --yes confirms only the removals that the plan shows. Downtime and lost data still stop the run.
          kubeforge up -i common.yml -i "$CLUSTER/inventory.yml" --plan plan.json --yes
