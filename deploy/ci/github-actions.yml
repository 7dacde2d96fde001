# GitHub Actions: test an application's availability on each pull request.
# Copy this file to .github/workflows/availability.yml in the application's repository and set SUITE_GIT_URL.
# The steps fit a repository with the files of examples/store: adapt the installation and the start to your application.
# `experimento faults list` shows more faults. The example loses tasks under worker-kill, which fails the job.
name: availability
on: pull_request
permissions:
  contents: read
  pull-requests: write
jobs:
  availability:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    services:
      broker:
        image: valkey/valkey:9
        ports: ["6379:6379"]
    env:
      SUITE_GIT_URL: https://github.com/OWNER/REPOSITORY # the suite's repository; append @TAG to pin a version
      BROKER_URL: redis://127.0.0.1:6379/0
      EXPERIMENT: experiment.toml
      LANG: en_US.UTF-8
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with: { python-version: "3.13" }
      - name: Install the suite in its own environment
        run: |
          pip install uv
          uv tool install "git+$SUITE_GIT_URL"
      - name: Install the application
        run: |
          pip install -r requirements.txt
          pip install "git+$SUITE_GIT_URL#subdirectory=celery_accounting"
      - name: Start the application
        run: sh start.sh
      - name: Check the experiment file
        run: experimento check "$EXPERIMENT"
      - name: Load the application, and restart a worker
        run: |
          experimento load
          experimento faults run worker-restart
      - name: Report
        if: always()
        run: |
          experimento report --format junit --out availability.xml
          experimento report --format markdown --out availability.md
      - name: Comment
        if: always()
        run: gh pr comment ${{ github.event.number }} --edit-last --create-if-none --body-file availability.md
        env: { GH_TOKEN: "${{ github.token }}" }
      - uses: actions/upload-artifact@v5
        if: always()
        with: { name: availability, path: "runs/\navailability.xml" }
