<!-- A project that uses duramen-junit. .ci/check maven adds the dependencies and the test of the manual. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.springframework.boot</groupId>
    <artifactId>spring-boot-starter-parent</artifactId>
    <version>4.2.0</version>
    <relativePath/>
  </parent>
  <groupId>duramen.test</groupId>
  <artifactId>shop</artifactId>
  <version>1</version>

  <dependencies>
    <!-- docs/build/packages.md -->
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-kafka</artifactId>
    </dependency>
    <dependency>
      <groupId>org.springframework.kafka</groupId>
      <artifactId>spring-kafka</artifactId>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-test</artifactId>
      <scope>test</scope>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <configuration>
          <compilerArgs>
            <arg>-Werror</arg>
            <arg>-Xlint:all,-classfile,-processing</arg>
          </compilerArgs>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-surefire-plugin</artifactId>
        <configuration>
          <argLine>-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx384m -Djava.io.tmpdir=${env.TMPDIR}</argLine>
          <failIfNoTests>true</failIfNoTests>
          <runOrder>alphabetical</runOrder>
          <includes><include>shop/*Test.java</include></includes>
        </configuration>
        <executions>
          <execution>
            <id>without-spring</id>
            <goals><goal>test</goal></goals>
            <configuration>
              <includes><include>plain/*Test.java</include></includes>
              <classpathDependencyExcludes>
                <exclude>org.springframework*:*</exclude>
              </classpathDependencyExcludes>
            </configuration>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
