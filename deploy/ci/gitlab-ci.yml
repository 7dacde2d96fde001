# GitLab CI: test an application's availability. GitLab shows the JUnit report in the merge request.
# Copy this job to .gitlab-ci.yml in the application's repository and set SUITE_GIT_URL.
# The steps fit a repository with the files of examples/store: adapt the installation and the start to your application.
# `experimento faults list` shows more faults. The example loses tasks under worker-kill, which fails the job.
availability:
  image: python:3.13
  services:
    - name: valkey/valkey:9
      alias: valkey # unlike any of our variables: some runners derive VALKEY_PORT and others from it
  variables:
    SUITE_GIT_URL: https://github.com/OWNER/REPOSITORY # the suite's repository; append @TAG to pin a version
    UV_TOOL_BIN_DIR: /usr/local/bin # on the path
    BROKER_URL: redis://valkey:6379/0
    EXPERIMENT: experiment.toml
    LANG: en_US.UTF-8
  before_script:
    - pip install uv
    - uv tool install "git+$SUITE_GIT_URL" # in its own environment
    - pip install -r requirements.txt
    - pip install "git+$SUITE_GIT_URL#subdirectory=celery_accounting"
    - sh start.sh
  script:
    - experimento check "$EXPERIMENT"
    - experimento load
    - experimento faults run worker-restart
  after_script:
    - experimento report --format junit --out availability.xml
    - experimento report --format markdown --out availability.md
  artifacts:
    when: always
    paths: [runs/, availability.md]
    reports:
      junit: availability.xml
