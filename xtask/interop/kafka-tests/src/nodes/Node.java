package ottla.suite;

import java.io.ByteArrayOutputStream;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.*;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import kafka.server.KafkaConfig;
import kafka.server.SharedServer;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.metadata.FeatureLevelRecord;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import org.apache.kafka.metadata.util.BatchFileWriter;
import org.apache.kafka.server.ServerSocketFactory;
import org.apache.kafka.server.common.ApiMessageAndVersion;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.common.MetadataVersion;

/** An Ottla process, with the properties and the directories that the test prepared for a Kafka node. */
public final class Node {
    private static final Map<SharedServer, Node> ALL = new IdentityHashMap<>();
    /** Held while a process is spawned, because it shares this JVM's sockets for a moment. */
    private static final Object SPAWNING = new Object();

    public final SharedServer shared;
    public final CompletableFuture<Integer> firstPort = new CompletableFuture<>();
    public BootstrapMetadata bootstrap;
    final int id;
    private final Map<String, String> properties = new TreeMap<>();
    private final Map<String, Integer> ports = new LinkedHashMap<>();
    private final Current test = Current.test();
    private final Path log;
    private final boolean isCombined;
    private Map<String, String> overrides;
    private volatile KafkaConfig config;
    private volatile Process process;
    private volatile boolean hasBroker;
    private int metricsPort;

    public static synchronized Node of(SharedServer shared) {
        return ALL.computeIfAbsent(shared, Node::new);
    }

    private Node(SharedServer shared) {
        this.shared = shared;
        shared.brokerConfig().originals().forEach((key, value) -> {
            if (value != null) properties.put(key, text(value));
        });
        // Ottla has only what Kafka has released. Most tests consult these keys to choose their versions.
        properties.keySet().removeIf(key -> key.startsWith("unstable."));
        if (!properties.containsKey("log.dir")) properties.putIfAbsent("log.dirs", properties.get("metadata.log.dir"));
        // With this internal key Kafka stores no share state. Ottla always does, so its topic must fit one broker.
        if (properties.remove("group.share.persister.class.name", "")) {
            for (String key : List.of("replication.factor", "min.isr", "num.partitions")) properties.putIfAbsent("share.coordinator.state.topic." + key, "1");
        }
        // Another internal key. Ottla expires producers when it checks retention.
        String expiry = properties.get("producer.id.expiration.check.interval.ms");
        if (expiry != null) properties.putIfAbsent("log.retention.check.interval.ms", expiry);
        config = new KafkaConfig(properties, false);
        id = config.nodeId();
        isCombined = properties.get("process.roles").contains(",");
        log = test.logs.resolve("node-" + id + ".log");
        test.cleanup.add(() -> {
            stop();
            synchronized (Node.class) {
                ALL.remove(shared);
            }
        });
    }

    private static String text(Object value) {
        if (value instanceof Password password) return password.value();
        if (value instanceof Class<?> type) return type.getName();
        if (value instanceof Collection<?> list) return list.stream().map(Node::text).collect(Collectors.joining(","));
        return value.toString();
    }

    public KafkaConfig config() {
        return config;
    }

    public int port(String listener) {
        Integer port = ports.get(listener.toUpperCase(Locale.ROOT));
        if (port == null) throw new org.apache.kafka.common.KafkaException("node " + id + " has not bound " + listener);
        return port;
    }

    public boolean isBrokerUp() {
        return hasBroker && isUp();
    }

    boolean isUp() {
        Process running = process;
        return running != null && running.isAlive();
    }

    public void startController() {
        synchronized (this) {
            if (process == null) spawn(isCombined);
        }
        // As in Kafka, a controller starts even if its quorum has no leader.
        if (!await("/health", 30)) throw new IllegalStateException("controller " + id + " does not respond");
        await("/ready", 5);
    }

    public void startBroker() {
        synchronized (this) {
            if (!hasBroker) stop();
            if (process == null) spawn(true);
        }
        if (!await("/ready", 60)) throw new IllegalStateException("broker " + id + " is not ready: " + get("/ready"));
    }

    /** Kafka's tests stop the broker of a combined node alone. The closest is a restart as a controller. */
    public synchronized void stopBroker() {
        if (process == null || !hasBroker) return;
        stop();
        if (isCombined && !isClusterClosing()) {
            spawn(false);
            await("/ready", 5);
        }
    }

    private boolean isClusterClosing() {
        return test.isOver || Thread.currentThread().getName().startsWith("kafka-cluster-test-kit-");
    }

    public synchronized void stop() {
        Process stopping = process;
        if (stopping == null) return;
        // Another node may have ended the start before anyone saw this one reject its file.
        if (!stopping.isAlive() && !lastLine().contains(".properties: Invalid value ")) test.crashed("node " + id + " exited by itself: " + lastLine());
        process = null;
        if (!isClusterClosing()) {
            stopping.destroy();
            stopping.onExit().completeOnTimeout(stopping, 60, TimeUnit.SECONDS).join();
            if (stopping.isAlive()) test.crashed("node " + id + " still runs 60 s after SIGTERM");
        }
        stopping.destroyForcibly().onExit().join();
        lines().stream().filter(it -> it.contains("panicked")).findFirst().ifPresent(it -> test.crashed("node " + id + ": " + it));
    }

    private void spawn(boolean withBroker) {
        synchronized (SPAWNING) {
            try {
                if (overrides == null) prepare();
                var file = new Properties();
                file.putAll(properties);
                file.putAll(overrides);
                file.values().removeIf(Principals.REMOVED::equals);
                if (isCombined && !withBroker) {
                    file.put("process.roles", "controller");
                    file.remove("advertised.listeners");
                    file.put("listeners", Arrays.stream(file.getProperty("listeners").split(","))
                        .filter(it -> config.controllerListenerNames().contains(it.split(":")[0])).collect(Collectors.joining(",")));
                }
                Path path = Files.createDirectories(log.getParent()).resolve("node-" + id + ".properties");
                try (var out = Files.newOutputStream(path)) {
                    file.store(out, null);
                }
                var command = new ProcessBuilder(System.getenv("OTTLA"), "server", path.toString())
                    .redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile()));
                command.environment().keySet().removeIf(it -> it.startsWith("KAFKA"));
                String jaas = System.getProperty("java.security.auth.login.config");
                if (jaas != null) command.environment().put("KAFKA_OPTS", "-Djava.security.auth.login.config=" + jaas);
                String kerberos = System.getProperty("java.security.krb5.conf");
                if (kerberos != null) command.environment().put("KRB5_CONFIG", kerberos);
                process = command.start();
                hasBroker = withBroker;
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
    }

    /** Chooses the ports, and completes the directories that Kafka's formatter has begun. */
    private void prepare() throws IOException {
        List<String> listeners = new ArrayList<>();
        for (String listener : properties.get("listeners").split("\\s*,\\s*")) {
            String name = listener.split(":")[0].toUpperCase(Locale.ROOT);
            ports.put(name, reserve(shared.socketFactory(), name, portOf(listener)));
            listeners.add(name + "://localhost:" + ports.get(name));
        }
        properties.put("listeners", String.join(",", listeners));
        properties.computeIfPresent("advertised.listeners", (key, value) -> Arrays.stream(value.split("\\s*,\\s*"))
            .map(it -> portOf(it) == 0 ? it.replaceAll("0$", "" + port(it.split(":")[0])) : it).collect(Collectors.joining(",")));
        firstPort.complete(ports.values().iterator().next());
        if (properties.getOrDefault("controller.quorum.voters", "").endsWith(":0")) {
            properties.put("controller.quorum.voters", shared.controllerQuorumVotersFuture().join().entrySet().stream()
                .map(it -> it.getKey() + "@localhost:" + it.getValue().getPort()).collect(Collectors.joining(",")));
        }
        config = new KafkaConfig(properties, false);

        overrides = Principals.overrides(properties, ports);
        metricsPort = freePort();
        overrides.put("ottla.metrics.listeners", "127.0.0.1:" + metricsPort);
        properties.forEach((key, value) -> {
            if (!overrides.containsKey(key) && isTestClass(value)) test.needs("a Java plug-in in " + key);
        });

        for (var directory : shared.metaPropsEnsemble().logDirProps().entrySet()) {
            // Kafka's test kit keeps the directory ids and the initial features only in memory.
            try (var out = Files.newOutputStream(Path.of(directory.getKey(), "meta.properties"))) {
                directory.getValue().toProperties().store(out, null);
            }
            Files.deleteIfExists(Path.of(directory.getKey(), "bootstrap.checkpoint"));
            keepControlBatches(Path.of(directory.getKey(), "__cluster_metadata-0", "00000000000000000000-0000000000.checkpoint"));
            if (bootstrap == null) continue;
            try (var writer = BatchFileWriter.open(Path.of(directory.getKey(), "bootstrap.checkpoint"))) {
                writer.append(released(bootstrap).records());
            }
        }
    }

    /** Removes the features from the first snapshot, where they would take precedence over the released ones. */
    private static void keepControlBatches(Path snapshot) throws IOException {
        if (!Files.exists(snapshot)) return;
        var bytes = ByteBuffer.wrap(Files.readAllBytes(snapshot));
        var kept = new ByteArrayOutputStream();
        for (int at = 0, size; at < bytes.limit(); at += size) {
            size = 12 + bytes.getInt(at + 8);
            if ((bytes.getShort(at + 21) & 0x20) != 0) kept.write(bytes.array(), at, size);
        }
        Files.write(snapshot, kept.toByteArray());
    }

    private static boolean isTestClass(String name) {
        var found = name.matches("[\\w.$]+") ? Node.class.getResource("/" + name.replace('.', '/') + ".class") : null;
        return found != null && found.toString().matches(".*-test(-fixtures)?\\.jar.*");
    }

    /** Lowers the features that Kafka is still developing to their released levels. */
    private static BootstrapMetadata released(BootstrapMetadata bootstrap) {
        List<ApiMessageAndVersion> records = new ArrayList<>();
        for (var record : bootstrap.records()) {
            if (record.message() instanceof FeatureLevelRecord feature) {
                short highest = feature.name().equals(MetadataVersion.FEATURE_NAME)
                    ? MetadataVersion.latestProduction().featureLevel() : Feature.featureFromName(feature.name()).latestProduction();
                record = new ApiMessageAndVersion(feature.duplicate().setFeatureLevel((short) Math.min(feature.featureLevel(), highest)), record.version());
            }
            records.add(record);
        }
        return BootstrapMetadata.fromRecords(records, "kafka-suite");
    }

    private static int portOf(String listener) {
        return Integer.parseInt(listener.substring(listener.lastIndexOf(':') + 1));
    }

    static int freePort() throws IOException {
        return reserve(ServerSocketFactory.INSTANCE, "", 0);
    }

    private static int reserve(ServerSocketFactory factory, String listener, int port) throws IOException {
        try (var channel = factory.openServerSocket(listener, new InetSocketAddress("127.0.0.1", port), -1, -1)) {
            return channel.socket().getLocalPort();
        }
    }

    private boolean await(String route, int seconds) {
        for (long end = System.nanoTime() + seconds * 1_000_000_000L; System.nanoTime() < end; Utils.sleep(10)) {
            if (!isUp()) {
                process = null;
                throw new IllegalStateException("node " + id + " did not start: " + lastLine());
            }
            if (get(route).matches("(?s)HTTP/\\S+ 200.*")) return true;
        }
        return false;
    }

    /** The response of the metrics listener with its head, or nothing if the node is down. */
    String get(String route) {
        try (var socket = new Socket("127.0.0.1", metricsPort)) {
            socket.setSoTimeout(10_000);
            socket.getOutputStream().write(("GET " + route + " HTTP/1.0\r\nHost: localhost\r\nConnection: close\r\n\r\n").getBytes(StandardCharsets.UTF_8));
            return new String(socket.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        } catch (IOException down) {
            return "";
        }
    }

    List<File> logDirs() {
        return config.logDirs().stream().map(it -> new File(it).getAbsoluteFile()).toList();
    }

    private List<String> lines() {
        try {
            return new String(Files.readAllBytes(log), StandardCharsets.UTF_8).lines().toList();
        } catch (IOException error) {
            return List.of();
        }
    }

    private String lastLine() {
        return lines().stream().filter(it -> !it.isBlank()).reduce("", (earlier, later) -> later);
    }
}
