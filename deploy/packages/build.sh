#!/usr/bin/env bash
# Builds Drachma's packages for this machine's architecture, and their checksums. It needs Linux, and publishes nothing.
#
#   deploy/packages/build.sh [OPTION...] [PART...]
#
#   PART                 tarball, deb, image, chart, wheel, npm or crates. Default: all whose tools are installed
#   --out DIR            where the packages go. Default: target/packages
#   --binaries DIR       take the binaries from here, instead of running compile.sh
#   --image NAME         the image's name. Default: localhost/drachma:VERSION
#   --base-image NAME    default: that of deploy/docker/Dockerfile
#
# ENGINE chooses docker or podman, PYTHON the interpreter, and DEBEMAIL the address in the Debian package.
set -euo pipefail
umask 022

root=$(realpath "$(dirname "$0")/../..")
here=$root/deploy/packages
# shellcheck source=../testing.sh
source "$root/deploy/testing.sh"

version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
python=${PYTHON:-python3}
programs=(drachma drachma-bench drachma-verification)
all=(tarball deb image chart wheel npm crates)
out=$target/packages binaries='' image=localhost/drachma:$version base_image='' parts=()

usage() { echo "$1; see $0 --help" >&2; exit 2; }
while [ $# -gt 0 ]; do
  [[ $1 != --* || $1 == --help || $# -ge 2 ]] || usage "$1 needs a value"
  case $1 in
    --help) sed -n '2,/^set /s/^# \?//p' "$0"; exit ;;
    --out) out=$2; shift ;;
    --binaries) binaries=$(realpath "$2"); shift ;;
    --image) image=$2; shift ;;
    --base-image) base_image=$2; shift ;;
    *) [[ " ${all[*]} " == *" $1 "* ]] || usage "there is no part or option $1"; parts+=("$1") ;;
  esac
  shift
done

mkdir -p "$out"
out=$(realpath "$out")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# With the commit's date on all files, the same binaries give the same tarball and Debian package.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH

# lacks PART: prints a tool that the part needs and this machine does not have.
lacks() {
  local tool tools
  case $1 in
    tarball | image) tools=(cargo "$python") ;;
    deb) tools=(cargo "$python" dpkg-deb dpkg-shlibdeps) ;;
    chart) tools=(helm) ;;
    wheel) tools=("$python") ;;
    npm) tools=(npm) ;;
    crates) tools=(cargo) ;;
  esac
  for tool in "${tools[@]}"; do works type -P "$tool" || { echo "$tool"; return; }; done
  case $1 in
    image) works find_engine || echo "Docker or Podman" ;;
    wheel) works "$python" -m pip --version || echo pip ;;
  esac
}

# Fills $tree, once, with what belongs below /usr or /usr/local.
tree=$work/drachma-$version
stage() {
  [ ! -d "$tree" ] || return 0
  if [ -z "$binaries" ]; then
    CARGO_TARGET_DIR=$target "$here/compile.sh"
    binaries=$target/programs
  fi
  local program drachma=$tree/bin/drachma share=$tree/share doc=$tree/share/doc/drachma
  for program in "${programs[@]}"; do
    [ -x "$binaries/$program" ] || fail "there is no $binaries/$program: build with --workspace"
    install -D "$binaries/$program" "$tree/bin/$program"
  done
  [ "$("$drachma" -V)" = "drachma $version" ] || fail "$binaries/drachma is not version $version"

  install -D -m 644 -t "$tree/lib/systemd/system" "$root/deploy/systemd/drachma.service"
  "$drachma" man "$share/man/man1"
  gzip -9n "$share"/man/man1/*
  mkdir -p "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d} "$doc"
  "$drachma" completions bash >"$share/bash-completion/completions/drachma"
  "$drachma" completions zsh >"$share/zsh/site-functions/_drachma"
  "$drachma" completions fish >"$share/fish/vendor_completions.d/drachma.fish"
  # Errors and alerts name pages by their paths in the repository, so these are kept.
  (cd "$root" && cp -rL --parents README.md CHANGELOG.md LICENSE-* cluster.toml docs deploy/{grafana,prometheus} \
    deploy/kubernetes/chart "$doc")
  (cd "$root" && "$python" "$here/notices.py" "${programs[@]}") >"$doc/LICENSE-THIRD-PARTY"
  chmod -R u=rwX,go=rX "$tree"
}

# sources DIRECTORY FILE...: copies a client's files and the licences to $work/DIRECTORY, so that no old build output gets in.
sources() {
  mkdir "$work/$1"
  (cd "$root/clients/$1" && cp -r "${@:2}" "$root"/LICENSE-* "$work/$1")
}

make_tarball() {
  stage
  tar -C "$work" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -c "drachma-$version" |
    gzip -n >"$work/new/drachma-$version-linux-$(uname -m).tar.gz"
}

make_deb() {
  stage
  local deb=$work/deb architecture libraries
  mkdir -p "$deb/DEBIAN" "$work/debian"
  cp -r "$tree" "$deb/usr"
  sed -i 's|/usr/local/bin/|/usr/bin/|' "$deb/usr/lib/systemd/system/drachma.service"
  mv "$deb"/usr/share/zsh/{site-functions,vendor-completions}
  (cd "$deb/usr/share/doc/drachma" && tail -n +1 LICENSE-MIT LICENSE-APACHE LICENSE-THIRD-PARTY >copyright)
  install -D -m 644 "$here/debian/needrestart.conf" "$deb/etc/needrestart/conf.d/drachma.conf"
  echo /etc/needrestart/conf.d/drachma.conf >"$deb/DEBIAN/conffiles"
  install "$here"/debian/{postinst,prerm,postrm} "$deb/DEBIAN"
  (cd "$deb" && find usr -type f | sort | xargs md5sum >DEBIAN/md5sums)

  architecture=$(dpkg --print-architecture)
  # dpkg-shlibdeps only runs in a source package.
  touch "$work/debian/control"
  libraries=$(cd "$work" && dpkg-shlibdeps -O "$deb"/usr/bin/*)
  cat - "$here/debian/control" >"$deb/DEBIAN/control" <<END
Package: drachma
Version: ${version/-/\~}
Architecture: $architecture
Maintainer: The Drachma maintainers <${DEBEMAIL:-maintainers@drachma.invalid}>
Installed-Size: $(du -sk --apparent-size "$deb/usr" | cut -f 1)
Depends: ${libraries#shlibs:Depends=}, passwd
END
  dpkg-deb --root-owner-group -Zxz --build "$deb" "$work/new/drachma_${version}_$architecture.deb" >/dev/null
}

make_image() {
  stage
  local engine bases=()
  engine=$(find_engine)
  # Nothing is compiled in the build image, so it need not be pulled.
  [ -z "$base_image" ] || bases=(--build-arg "BASE_IMAGE=$base_image" --build-arg "BUILD_IMAGE=$base_image")
  mkdir -p "$work"/{context/deploy,licences}
  cp -r "$root/deploy/docker" "$work/context/deploy"
  cp "$root"/LICENSE-* "$work/context"
  cp "$tree"/share/doc/drachma/LICENSE-* "$work/licences"
  BUILDAH_FORMAT=docker "$engine" build --quiet --file "$work/context/deploy/docker/Dockerfile" --tag "$image" "${bases[@]}" \
    --label "org.opencontainers.image.version=$version" \
    --build-context "binary=$tree/bin" --build-context "licences=$work/licences" "$work/context" >/dev/null
  # Otherwise a base image with an older C library would only fail where the image is used.
  "$engine" run --rm --network none "$image" --version >/dev/null || fail "the binary does not run on the base image"
  "$engine" save "$image" | gzip -n >"$work/new/drachma-$version-image-$(uname -m).tar.gz"
}

make_chart() {
  cp -rL "$root/deploy/kubernetes/chart" "$work/chart"
  cp "$root"/LICENSE-* "$work/chart"
  helm package "$work/chart" --destination "$work" >/dev/null
  # Helm's name for the file is also that of the npm package.
  mv "$work/drachma-$version.tgz" "$work/new/drachma-$version-chart.tgz"
}

make_wheel() {
  sources python pyproject.toml README.md src
  rm -rf "$work"/python/src/*.egg-info
  "$python" -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$work/new" "$work/python"
}

make_npm() {
  sources typescript package.json package-lock.json .npmrc tsconfig.json README.md src
  (
    cd "$work/typescript"
    npm ci --no-audit --no-fund --silent
    # That has compiled the client. With its script `prepare`, npm would warn at each installation.
    npm pkg delete scripts
    npm pack --silent --pack-destination "$work/new" >/dev/null
  )
}

# Without --no-verify, cargo would compile each crate. test.sh compiles them together, as an application does.
make_crates() {
  (cd "$root" && cargo package --quiet --locked --allow-dirty --no-verify --target-dir "$work/cargo" \
    --package=drachma-{protocol,payments,framing,tls,client})
  cp "$work"/cargo/package/*.crate "$work/new"
}

for part in "${parts[@]}"; do
  tool=$(lacks "$part")
  [ -z "$tool" ] || fail "$part needs $tool"
done
[ ${#parts[@]} -gt 0 ] || parts=("${all[@]}")

mkdir "$work/new"
for part in "${parts[@]}"; do
  tool=$(lacks "$part")
  if [ -n "$tool" ]; then
    echo "skipped: $part needs $tool"
    continue
  fi
  "make_$part"
  # Only finished files reach the directory.
  for file in "$work"/new/*; do
    mv "$file" "$out"
    echo "$out/${file##*/}"
  done
done
# It also covers the parts of earlier runs.
# Python writes 1.0.0-dev as 1.0.0.dev0.
(cd "$out" && sha256sum drachma*"${version%-*}"* >SHA256SUMS)
echo "$out/SHA256SUMS"
