package norn;

import java.io.Reader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** {@code SendOne PROPERTIES TOPIC} sends a record with the settings in a file, and prints its offset. */
public final class SendOne {
    public static void main(String[] args) throws Exception {
        var config = new Properties();
        try (Reader reader = Files.newBufferedReader(Path.of(args[0]))) {
            config.load(reader);
        }
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            System.out.println("offset " + producer.send(new ProducerRecord<>(args[1], "java")).get().offset());
        }
    }
}
