# GitHub Actions: on each pull request, try crashes and errors on a Celery application's request, and fail on a high finding.
# To live with a finding, run `experimento accept` after a local proof, and commit the experiment file.
# Copy this file to .github/workflows/availability.yml in the application's repository and set SUITE_GIT_URL.
# The steps fit a repository with the files of examples/store: adapt the installation and the start to your application.
# That example fails the job until you fix it as celery_proof/docs/tutorial-celery.md shows.
name: availability
on: pull_request
permissions:
  contents: read
  pull-requests: write
jobs:
  availability:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    services:
      broker: # the job cannot kill it, so the experiment file must have no [[process]] named "broker"
        image: valkey/valkey:9
        ports: ["6379:6379"]
        env: { VALKEY_EXTRA_FLAGS: --appendonly yes } # as in production: a broker without persistence is a risk
    env:
      SUITE_GIT_URL: https://github.com/OWNER/REPOSITORY # the suite's repository; append @TAG to pin a version
      BROKER_URL: redis://127.0.0.1:6379/0 # for the application
      APP_BROKER_URL: redis://127.0.0.1:6379/0 # for an experiment file that init wrote
      EXPERIMENT: experiment.toml
      LANG: en_US.UTF-8
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with: { python-version: "3.14" }
      - name: Install the suite in its own environment
        run: |
          pip install uv
          uv tool install "git+$SUITE_GIT_URL"
      - name: Install the application
        run: |
          pip install -r requirements.txt
          pip install "git+$SUITE_GIT_URL#subdirectory=celery_accounting"
      - name: Start the application
        run: CELERY_ACCOUNTING_PAUSES=1 sh start.sh # saves the proof two restarts; never set it in production
      - name: Check the experiment file
        run: experimento check "$EXPERIMENT"
      # To also judge the file's requirements under load and during a worker's restart, uncomment this step.
      # - name: Load the application, and restart a worker
      #   run: |
      #     experimento load
      #     experimento faults run worker-restart
      - name: Run the proof
        run: experimento diagnose --prove --severity high
      - name: Report # report repeats the exit code of diagnose, which has already failed the job if it had to
        if: always()
        run: |
          experimento report --diagnosis --out availability.xml || true
          experimento report --diagnosis --out availability.md || true
      - name: Summary
        if: always() && hashFiles('availability.md') != ''
        run: cat availability.md >> "$GITHUB_STEP_SUMMARY"
      - name: Comment # pull requests from forks and from Dependabot have a read-only token, and get only the summary
        if: >-
          always() && hashFiles('availability.md') != ''
          && github.event.pull_request.head.repo.full_name == github.repository
          && github.actor != 'dependabot[bot]'
        continue-on-error: true # only the proof decides the job
        run: gh pr comment ${{ github.event.number }} --edit-last --create-if-none --body-file availability.md
        env: { GH_TOKEN: "${{ github.token }}" }
      - uses: actions/upload-artifact@v5
        if: always()
        with: { name: availability, path: "runs/\navailability.xml" }
