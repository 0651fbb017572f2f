# shellcheck shell=bash
# Runs the programs of this folder in network namespaces, which needs root. The first argument names the function.
source tests/external/lib.sh
here=tests/external/deploy

# Discovery: dig, getent, curl and dnsperf against three nodes (names.py), the resolvers of glibc and Go (resolvers.py),
# and the packets of gossip with and without multicast (gossip.py). Needs Go and a release build.
check_dns() {
  debian bind9-dnsutils curl dnsmasq-base dnsperf iproute2 python3
  gofmt -d $here/lookup.go
  go vet $here/lookup.go
  CGO_ENABLED=0 go build -o "$tools/lookup" $here/lookup.go

  isolated python3 $here/resolvers.py "$duramen" "$tools/lookup"
  isolated python3 $here/names.py "$duramen"
  isolated python3 $here/gossip.py "$duramen"
}

# The Helm chart on a real control plane (chart.py), and the files that Terraform gives its nodes (aws.py).
check_kubernetes() {
  recipe_tools
  debian curl default-jre-headless dnsmasq-base groovy kcat openssl
  conda kubernetes kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16

  groovy -e 'new GroovyShell().parse(new File("deploy/ci/Jenkinsfile"))'
  isolated python3 $here/aws.py "$duramen"
  isolated python3 $here/chart.py "$duramen" everything
  # The oldest version that Chart.yaml permits.
  conda kubernetes-oldest kubernetes-server=1.30.3 kubernetes-client=1.30.3
  isolated python3 $here/chart.py "$duramen" plain
}

find_program
"$@"
echo "$CHECK_NAME: ok"
