# shellcheck shell=bash
# Builds the jars of clients/java, and installs them for a project outside the checkout as docs/build/packages.md says.
# There the page's test and the tests of the folder java pass: with Spring Boot 4 and JUnit 6, with Spring Boot 3 and
# JUnit 5, without Spring, and without JUnit. kill -9 of the test runner leaves no node and no directory.
source tests/external/packages/runner.sh
find_program
maven_tool

platform=linux-$(uname -m | sed s/aarch64/arm64/) packages=$work/target/dist/packages
deploy/packages/maven "$duramen" "$platform" "$packages"
mkdir "$work/tmp"
cp -R tests/external/packages/java "$work/project"
cd "$work"
# A duramen in PATH would hide that the jar's is not used.
mkdir bin && printf '#!/bin/sh\nexit 1\n' >bin/duramen && chmod +x bin/duramen
export PATH=$work/bin:$PATH
rm -rf "$maven_repository/duramen"
manual Java sh | sed "s/linux-x86_64/$platform/" >install
bash -e install >install.log 2>&1 || fail "the installation failed: $(cat install.log)"

plain() { # CLASS-PATH [OPTIONS…]
  TMPDIR=$work/tmp java "${java_options[@]}" -Djava.io.tmpdir="$work/tmp" -cp "$1:$work/classes" "${@:2}" WithoutJUnit
}
rejects() { # TEXT CLASS-PATH [OPTIONS…]
  ! plain "${@:2}" 2>error || fail "no error says: $1"
  grep -qF -- "$1" error || fail "expected $1, and got $(cat error)"
}
library=$(echo "$packages"/duramen-junit-*.jar)
javac -J-XX:TieredStopAtLevel=1 -Werror -Xlint:all -cp "$library" -d classes project/WithoutJUnit.java
plain "$packages/*"
plain "$library" -Dduramen.program="$duramen"
rejects "add duramen:duramen-$platform" "$library"
rejects "only for linux-x86_64, linux-arm64, macos-x86_64 and macos-arm64" "$packages/*" -Dos.arch=riscv64
rejects "$work/missing" "$library" -Dduramen.program="$work/missing"
rm -r target

cd project
manual Java java >src/test/java/shop/OrdersTest.java
manual Java xml | sed "s/linux-x86_64/$platform/" >../dependencies
sed -i '/<!-- docs\/build\/packages.md -->/r ../dependencies' pom.xml
export DURAMEN_KAFKA_NUM_PARTITIONS=5 # must not reach the nodes
passes() { # NAME
  TMPDIR=$work/tmp mvn -B test >../test.log 2>&1 || { tail -n 150 ../test.log; fail "the tests failed with $1"; }
  echo "$1:"
  grep -E 'Tests run:.*Skipped: [0-9]+$' ../test.log
  await "nothing remains after the tests" nothing_remains
}
passes "Spring Boot 4"
for victim in process group; do leaves_nothing "$victim" mvn -B surefire:test -Dtest=HoldsNodesUntilKilled; done

rm -r target
sed -i 's|<version>4\.[0-9.]*</version>|<version>3.5.16</version>|; s|spring-boot-starter-kafka|spring-boot-starter|' pom.xml
passes "Spring Boot 3"
echo "maven: ok"
