import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.TableEnvironment;

/** Runs a script as Flink's SQL client does, with the whole cluster in this process. An empty line ends each statement. */
void main(String[] args) throws Exception {
    var settings = new Configuration();
    for (var name : List.of("rest.address", "rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host", "taskmanager.host")) {
        settings.setString(name, "127.0.0.1");
    }
    settings.setString("parallelism.default", "2");
    var tables = TableEnvironment.create(settings);

    for (var statement : Files.readString(Path.of(args[0])).split("\n\n")) {
        var setting = Pattern.compile("SET '(.+)' = '(.+)';").matcher(statement);
        if (setting.matches()) {
            tables.getConfig().set(setting.group(1), setting.group(2));
        } else {
            tables.executeSql(statement).await();
        }
    }
}
