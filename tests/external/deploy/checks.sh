# shellcheck shell=bash
# Runs the programs of this folder in network namespaces, which needs root. The first argument names the function.
source tests/external/lib.sh
here=tests/external/deploy

# Discovery: dig, getent, curl and dnsperf against three nodes (names.py), the resolvers of glibc and Go (resolvers.py),
# and the packets of gossip with and without multicast (gossip.py). Needs Go and a release build.
check_dns() {
  find_program
  debian bind9-dnsutils curl dnsmasq-base dnsperf iproute2 python3
  gofmt -d $here/lookup.go
  go vet $here/lookup.go
  CGO_ENABLED=0 go build -o "$tools/lookup" $here/lookup.go

  isolated python3 $here/resolvers.py "$duramen" "$tools/lookup"
  isolated python3 $here/names.py "$duramen"
  isolated python3 $here/gossip.py "$duramen"
}

# The files that Terraform gives its nodes (aws.py), and the syntax of the Jenkinsfile.
check_terraform() {
  find_program
  recipe_tools
  debian default-jre-headless groovy
  groovy -e 'new GroovyShell().parse(new File("deploy/ci/Jenkinsfile"))'
  isolated python3 $here/aws.py "$duramen"
}

# The Helm chart on a real kubelet. chart.py lists the steps.
check_chart() { # KUBERNETES-VERSION plain|everything [STEP…]
  local previous=e4ea3f02
  find_static_program
  recipe_tools
  debian conntrack containerd containernetworking-plugins curl kcat openssl
  conda "kubernetes-$1" kubernetes-{server,node,client}="$1" etcd coredns
  if [[ $# = 2 || " $* " = *" upgrade "* ]]; then build_release $previous; fi
  sandboxed python3 "$root/$here/chart.py" "$duramen" "$root/target/released/$previous" "${@:2}"
}

# The Debian package that lies beside the program, under systemd. systemd.py lists the steps.
check_systemd() { # [STEP…]
  find_static_program
  local packages=${duramen%/*}
  debian_root systemd adduser,apt,dbus,mount,sudo,systemd,systemd-sysv
  if ! compgen -G "$packages/*.deb" >/dev/null; then
    make_work_directory
    packages=$work
    package_program
  fi
  sandboxed python3 "$root/$here/systemd.py" "$duramen" "$tools/debian-systemd.tar" "$packages"/*.deb "$@"
}

# Packs a CHECK_PROGRAM that has no package. Unlike a release, the result lacks the scripts that cargo-deb generates.
package_program() {
  install -D -s "$duramen" "$work/root/usr/bin/duramen"
  install -D -m 644 -t "$work/root/lib/systemd/system" deploy/systemd/duramen.service
  install -D -m 644 -t "$work/root/etc/duramen" deploy/debian/node.toml
  install -D -t "$work/root/DEBIAN" deploy/debian/postinst
  printf '%s\n' 'Package: duramen' 'Version: 0' 'Architecture: all' 'Maintainer: test' 'Description: test' \
    >"$work/root/DEBIAN/control"
  dpkg-deb -Znone --build "$work/root" "$work" >/dev/null
}

"$@"
echo "$CHECK_NAME: ok"
