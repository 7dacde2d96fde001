# Adds named targets to compose.yaml (docs/operations.md). From the project's root:
#   TARGETS=targets.toml docker compose -f compose.yaml -f deploy/compose.targets.yaml up
# The file must be readable by user 10001. Its ${VARIABLES} go in targets.env, next to compose.yaml.
x-targets: &targets
  volumes: ["fallback:/fallback"] # the last version that each part accepted, for a start with an invalid file
  configs: [{source: targets, target: /targets.toml}]
  env_file: [{path: targets.env, required: false}]

services:
  api:
    <<: *targets
    environment: {TARGETS: /targets.toml, TARGETS_FALLBACK: /fallback/api}
  monitor:
    <<: *targets
    environment: {TARGETS: /targets.toml, TARGETS_FALLBACK: /fallback/monitor}
  callcenter:
    <<: *targets
    environment: {TARGETS: /targets.toml, TARGETS_FALLBACK: /fallback/callcenter}
  logs: # reads only the names, so it does not get targets.env
    environment: {TARGETS: /targets.toml}
    configs: [{source: targets, target: /targets.toml}]

volumes: {fallback: }

configs:
  targets: {file: "${TARGETS:?set TARGETS to the targets file}"}
