<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>norn</groupId>
  <artifactId>norn-image-tests</artifactId>
  <version>1</version>
  <dependencies>
    <!-- First, so that its version of slf4j-api wins. -->
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>2.0.20</version></dependency>
    <dependency><groupId>org.testcontainers</groupId><artifactId>testcontainers-kafka</artifactId><version>2.0.5</version></dependency>
  </dependencies>
</project>
