#!/bin/sh
# Lets life.sh follow today's guides with the previous release, whose commands had other names.
case "$1 ${2:-}" in
  "cluster "* | "access cert" | "access token") shift ;;
  "pay "*) shift && set -- transfer "$@" ;;
  # It needs a number for the guide's ledger.
  "ledger define") [ "$3" != test ] || set -- "$@" --number 1 ;;
esac
exec /run/old/drachma "$@"
