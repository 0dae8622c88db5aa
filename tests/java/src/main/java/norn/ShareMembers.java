package norn;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Share consumers for the black-box tests, all in one process. Standard input has the commands
 * {@code start NAME BOOTSTRAP GROUP TOPIC} and {@code stop NAME}. share_members.py describes what a member does and prints.
 */
public final class ShareMembers {
    static final Set<String> running = ConcurrentHashMap.newKeySet();

    public static void main(String[] args) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            if (words[0].equals("stop")) {
                running.remove(words[1]);
                continue;
            }
            running.add(words[1]);
            var thread = new Thread(() -> member(words[1], words[2], words[3], words[4]));
            thread.setDaemon(true);
            thread.start();
        }
    }

    static void member(String name, String bootstrap, String group, String topic) {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", bootstrap, "group.id", group, "share.acknowledgement.mode", "explicit", "max.poll.records", 20,
            "reconnect.backoff.max.ms", 200, "retry.backoff.max.ms", 200);
        try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (running.contains(name)) process(name, consumer);
        } catch (Exception error) {
            System.out.println(name + " error " + error.toString().replace('\n', ' '));
        }
        System.out.println(name + " stopped");
    }

    static void process(String name, ShareConsumer<String, String> consumer) throws InterruptedException {
        var finished = new ArrayList<ConsumerRecord<String, String>>();
        for (var record : consumer.poll(Duration.ofMillis(100))) {
            int deliveries = record.deliveryCount().orElseThrow();
            System.out.println(name + " got " + record.partition() + " " + record.offset() + " " + deliveries + " " + record.value());
            if (record.value().equals("slow") && deliveries == 1) Thread.sleep(1200);
            if (record.value().equals("release") || record.value().equals("release-once") && deliveries == 1) {
                consumer.acknowledge(record, AcknowledgeType.RELEASE);
            } else {
                consumer.acknowledge(record, record.value().equals("reject") ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT);
                finished.add(record);
            }
        }
        consumer.commitSync(Duration.ofSeconds(30)).forEach((partition, error) -> {
            String outcome = error.isEmpty() ? " confirmed " : " unconfirmed ";
            for (var record : finished) {
                if (record.partition() == partition.partition()) System.out.println(name + outcome + record.partition() + " " + record.offset());
            }
        });
    }
}
