# GitLab CI: try crashes and errors on a Celery application's request, and fail on a high finding.
# GitLab shows each crash as a test in the merge request.
# To live with a finding, run `experimento accept` after a local proof, and commit the experiment file.
# Copy this job to .gitlab-ci.yml in the application's repository and set SUITE_GIT_URL.
# The steps fit a repository with the files of examples/store: adapt the installation and the start to your application.
# That example fails the job until you fix it as celery_proof/docs/tutorial-celery.md shows.
availability:
  image: python:3.14
  services:
    - name: valkey/valkey:9 # the job cannot kill it, so the experiment file must have no [[process]] named "broker"
      alias: valkey # unlike any of our variables: some runners derive VALKEY_PORT and others from it
      command: [valkey-server, --appendonly, "yes"] # as in production: a broker without persistence is a risk
  variables:
    SUITE_GIT_URL: https://github.com/OWNER/REPOSITORY # the suite's repository; append @TAG to pin a version
    UV_TOOL_BIN_DIR: /usr/local/bin # on the path
    BROKER_URL: redis://valkey:6379/0 # for the application
    APP_BROKER_URL: redis://valkey:6379/0 # for an experiment file that init wrote
    EXPERIMENT: experiment.toml
    LANG: en_US.UTF-8
  before_script:
    - pip install uv
    - uv tool install "git+$SUITE_GIT_URL" # in its own environment
    - pip install -r requirements.txt
    - pip install "git+$SUITE_GIT_URL#subdirectory=celery_accounting"
    - CELERY_ACCOUNTING_PAUSES=1 sh start.sh # saves the proof two restarts; never set it in production
  script:
    - experimento check "$EXPERIMENT"
    # To also judge the file's requirements under load and during a worker's restart, uncomment these lines.
    # - experimento load
    # - experimento faults run worker-restart
    - experimento diagnose --prove --severity high
  after_script: # report repeats the exit code of diagnose, which has already failed the job if it had to
    - experimento report --diagnosis --out availability.xml || true
    - experimento report --diagnosis --out availability.md || true
  artifacts:
    when: always
    paths: [runs/, availability.md]
    reports:
      junit: availability.xml
