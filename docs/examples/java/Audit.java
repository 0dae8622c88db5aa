import java.util.ArrayList;
import java.util.Map;
import java.util.concurrent.Future;

/** Keeps an audit trail without gaps. The mistake: with acks=1, a leader may acknowledge an event and die before replicating it. */
class Audit {
    static void run(Scenario scenario) throws Exception {
        try (var producer = scenario.producer(Map.of("acks", scenario.hasMistake() ? "1" : "all"))) {
            var results = new ArrayList<Future<?>>();
            for (int event = 0; event < Scenario.RECORDS; event++) {
                Scenario.work();
                results.add(producer.send(Scenario.recordOf(scenario.name(), event)));
            }
            Scenario.awaitAll(results);
        }

        Scenario.checkAtLeastOnce(scenario.readAll(scenario.name()));
    }
}
