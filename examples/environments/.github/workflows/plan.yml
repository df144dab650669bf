# Comments each cluster's plan on a pull request, and keeps it for apply.yml.
name: plan
on: pull_request
permissions:
  contents: read
  pull-requests: write
concurrency:
  group: plan-${{ github.event.pull_request.number }}
  cancel-in-progress: true
jobs:
  plan:
    # An inventory can run programs, so that of a fork must not get onto the runner.
    if: github.event.pull_request.head.repo.full_name == github.repository
    strategy:
      fail-fast: false
      matrix:
        cluster: [staging, production]
    runs-on: [self-hosted, kubeforge]
    environment: ${{ matrix.cluster }}
    timeout-minutes: 30
    env:
      CLUSTER: ${{ matrix.cluster }}
      ANSIBLE_VAULT_PASSWORD_FILE: vault-password.sh
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1  # v7.0.1
      - name: Plan
        env:
          SSH_KEY: ${{ secrets.SSH_KEY }}
          VAULT_PASSWORD: ${{ secrets.VAULT_PASSWORD }}
        run: |
          export ANSIBLE_PRIVATE_KEY_FILE="$RUNNER_TEMP/ssh-key"
          (umask 077 && printf '%s\n' "$SSH_KEY" > "$ANSIBLE_PRIVATE_KEY_FILE")
          # The exit code 2 means that there are changes.
          kubeforge plan -i common.yml -i "$CLUSTER/inventory.yml" --out plan.json -o markdown > plan.md || [ $? = 2 ]
      - name: Comment
        env:
          GH_TOKEN: ${{ github.token }}
          NUMBER: ${{ github.event.pull_request.number }}
        run: gh pr comment "$NUMBER" --body-file plan.md
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f  # v7.0.0
        with:
          name: plan-${{ matrix.cluster }}
          path: plan.json
          overwrite: true
