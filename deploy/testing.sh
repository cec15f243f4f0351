# Functions for the scripts in this folder. Those that make images need the variables binary, engine, project and work.
# shellcheck shell=bash disable=SC2154

skip() { echo "skipped: $1"; exit 77; }
works() { "$@" >/dev/null 2>&1; }
step() { printf '\n# %s (after %s s)\n' "$1" "$SECONDS"; }
fail() { echo "FAILED: $1" >&2; exit 1; }

# Prints the container engine: ENGINE, or the first one that runs.
find_engine() {
  if [ -n "${ENGINE:-}" ]; then echo "$ENGINE"
  elif works docker info; then echo docker
  elif works podman info; then echo podman
  else return 1
  fi
}

# commands PAGE [HEADING]: prints the `sh` blocks of a page or of one section, and between them the commands in its comments
# `<!-- test: COMMAND -->`.
commands() {
  awk -v wanted="${2:-}" '
    /^```/ { in_block = $0 == "```sh"; next }
    !in_block && /^#+ / { heading = $0; sub(/^#+ /, "", heading) }
    wanted != "" && heading != wanted { next }
    in_block || sub(/^<!-- test: /, "") && sub(/ -->$/, "") { print; found = 1 }
    END { if (!found) print "fail \"" FILENAME " has no commands under: " wanted "\"" }' "$1"
}

# eventually WHAT COMMAND...: repeats the command until it succeeds, for at most two minutes.
eventually() {
  local what=$1 end=$((SECONDS + 120)) output
  shift
  until output=$("$@" 2>&1); do
    [ $SECONDS -lt $end ] || fail "timed out waiting until $what: $output"
    sleep 0.5
  done
}

# prints PATTERN COMMAND...: whether the command's output matches, whatever its exit status.
prints() {
  local pattern=$1 output
  shift
  output=$("$@" 2>&1) || true
  grep -Eq "$pattern" <<<"$output" || { echo "no \`$pattern\` in: $output" >&2; return 1; }
}

# exits STATUS COMMAND...: fails unless the command ends with that status.
exits() {
  local status=0
  "${@:2}" || status=$?
  [ $status -eq "$1" ] || fail "\`${*:2}\` has ended with status $status instead of $1"
}

free_port() {
  local port=$1
  while works bash -c ": </dev/tcp/127.0.0.1/$port"; do port=$((port + 1)); done
  echo "$port"
}

# import_image NAME PROGRAMS [OPTION...]: makes an image of $work/NAME, with these programs and their libraries.
import_image() {
  local tree=$work/$1 name=localhost/$project-$1 program library
  mkdir -p "$tree"/{bin,etc,usr/local/bin}
  for program in $2; do
    program=$(type -P "$program")
    cp "$program" "$tree/bin/"
    for library in $(ldd "$program" "$binary" 2>/dev/null | grep -o '/[^ ]* (' | tr -d '('); do
      install -D "$library" "$tree$library"
    done
  done
  shift 2
  tar -C "$tree" -c . | "$engine" import --change 'ENV PATH=/usr/local/bin:/bin' "$@" - "$name" >/dev/null 2>&1 || fail "cannot import $name"
}

# Makes localhost/$project-base, which stands in for the base image of the Dockerfile.
import_base() {
  install -D -m 644 {,"$work/base"}/etc/ssl/certs/ca-certificates.crt
  import_image base "bash sh base64 cat chmod chown curl id install ln mkdir mv openssl setpriv sleep touch"
}
