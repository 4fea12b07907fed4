#!/usr/bin/env bash
# Usage: with-broker.sh COMMAND...
# Runs a command with a new broker, whose address is in KAFKA_BROKERS.
set -e
coproc broker { exec kafkalite serve :memory: --port 0; }
trap "kill $broker_PID; wait" EXIT
read -r ready <&"${broker[0]}"
KAFKA_BROKERS=$(sed 's/.*"bootstrap": "\([^"]*\)".*/\1/' <<<"$ready") "$@"
