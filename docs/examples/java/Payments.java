import java.util.ArrayList;
import java.util.Map;
import java.util.concurrent.Future;

/** Publishes each payment once. The mistake: without idempotence, a retry after a lost response writes the payment again. */
class Payments {
    static void run(Scenario scenario) throws Exception {
        try (var producer = scenario.producer(Map.of("enable.idempotence", !scenario.hasMistake()))) {
            var results = new ArrayList<Future<?>>();
            for (int payment = 0; payment < Scenario.RECORDS; payment++) {
                Scenario.work();
                results.add(producer.send(Scenario.recordOf(scenario.name(), payment)));
            }
            Scenario.awaitAll(results);
        }

        Scenario.checkExactlyOnce(scenario.readAll(scenario.name()));
    }
}
