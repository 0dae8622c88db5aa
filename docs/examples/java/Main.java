import java.util.List;
import java.util.Map;

/** Runs applications side by side, and fails if the check of one fails. */
public class Main {
    private interface Application {
        void run(Scenario scenario) throws Exception;
    }

    private static final Map<String, Application> APPLICATIONS = Map.of(
        "payments", Payments::run, "audit", Audit::run, "mailer", Mailer::run, "ledger", Ledger::run, "invoices", Invoices::run);

    public static void main(String[] args) {
        var names = List.of(args).stream().skip(2).toList();
        boolean areNamesKnown = !names.isEmpty() && APPLICATIONS.keySet().containsAll(names);
        if (!areNamesKnown || !args[0].matches("mistaken|corrected") || !args[1].matches("classic|consumer")) {
            System.err.println("usage: Main mistaken|corrected classic|consumer " + String.join("|", APPLICATIONS.keySet()) + "...");
            System.exit(2);
        }
        for (var name : names) {
            var scenario = new Scenario(name, args[1], args[0].equals("mistaken"));
            new Thread(() -> run(scenario), name).start();
        }
    }

    private static void run(Scenario scenario) {
        try {
            APPLICATIONS.get(scenario.name()).run(scenario);
            System.out.println(scenario.name() + ": passed");
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }
}
