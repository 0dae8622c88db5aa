import java.io.IOException;
import java.util.function.Function;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/** Starts an image with one of Testcontainers' classes, prints its address, and stops it at the end of standard input. */
@SuppressWarnings("deprecation")
public class StartKafka {
    public static void main(String[] args) throws IOException {
        var image = DockerImageName.parse(args[0]);
        var apache = image.asCompatibleSubstituteFor("apache/kafka");
        var confluent = image.asCompatibleSubstituteFor("confluentinc/cp-kafka");
        switch (args[1]) {
            case "apache" -> run(new KafkaContainer(apache), KafkaContainer::getBootstrapServers);
            case "confluent" -> run(new ConfluentKafkaContainer(confluent), ConfluentKafkaContainer::getBootstrapServers);
            case "deprecated" -> runDeprecated(new org.testcontainers.containers.KafkaContainer(confluent));
            case "deprecated-kraft" -> runDeprecated(new org.testcontainers.containers.KafkaContainer(confluent).withKraft());
            default -> throw new IllegalArgumentException(args[1]);
        }
    }

    static void runDeprecated(org.testcontainers.containers.KafkaContainer container) throws IOException {
        run(container, started -> started.getBootstrapServers());
    }

    static <C extends GenericContainer<C>> void run(C container, Function<C, String> address) throws IOException {
        try (container) {
            container.start();
            System.out.println(address.apply(container));
            System.in.readAllBytes();
        }
    }
}
