package ottla.suite;

import static java.nio.file.StandardOpenOption.APPEND;
import static java.nio.file.StandardOpenOption.CREATE;

import java.io.FileOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import org.apache.kafka.common.utils.Utils;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherConfig;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** Runs test classes and writes a line for each test to `results`. Exits with 0 when none is left, and otherwise wants a restart. */
public final class Runner implements Runnable, TestExecutionListener {
    private static final long HUNG_MS = 240_000;
    private static final Pattern VARIANT = Pattern.compile("invocation:#(\\d+)]$");
    private static final Pattern SELECTOR = Pattern.compile("([^#]+)(?:#([^\\[]+)(?:\\[(\\d+)])?)?");
    private static final Pattern CLIENT_THREAD = Pattern.compile("kafka-(producer|admin|coordinator)-|consumer_background|kafka-request-handler");
    /** The tenth of the tests that runs, or -1 for all. */
    private static final int TENTH = Integer.parseInt(System.getenv().getOrDefault("TENTH", "-1"));
    private static final int JOBS = Integer.parseInt(System.getenv().getOrDefault("JOBS", "1"));
    private static final boolean IS_KAFKA = !System.getenv().getOrDefault("KAFKA", "").isEmpty();

    /** For each class, the chosen methods with their chosen variants. Empty means the default. */
    private static final Map<String, Map<String, Set<Integer>>> CHOSEN = new LinkedHashMap<>();
    private static final Set<String> LEFT_OUT = new HashSet<>();
    private static Set<String> done;
    private static Path out;
    private static final Map<Runner, TestIdentifier> RUNNING = new ConcurrentHashMap<>();

    private final String type;
    private final int part, parts;
    private Current ofClass, current;
    private volatile long startedAt;

    public static void main(String[] args) throws Exception {
        out = Path.of(args[1]);
        done = new HashSet<>(Files.readAllLines(out.resolve("progress")));
        for (String line : lines(Path.of(args[0], "left-out.txt"))) LEFT_OUT.add(line.split("\\s+")[0]);
        choose(List.of(args).subList(2, args.length));

        OneRsaKey.install();
        var log = new PrintStream(new FileOutputStream(out.resolve("tests.log").toFile(), true), true);
        System.setOut(log);
        System.setErr(log);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> abandon(it -> true, "the JVM exited during the test")));
        var watchdog = new Thread(Runner::watch, "junit-watchdog");
        watchdog.setDaemon(true);
        watchdog.start();

        var lanes = Executors.newFixedThreadPool(JOBS);
        for (String name : CHOSEN.keySet()) {
            for (int part = 0; part < JOBS; part++) lanes.execute(new Runner(name, part, JOBS));
        }
        lanes.shutdown();
        lanes.awaitTermination(1, TimeUnit.DAYS);
        Runtime.getRuntime().halt(0);
    }

    /** Runs one of `parts` parts of a class. */
    private Runner(String type, int part, int parts) {
        this.type = type;
        this.part = part;
        this.parts = parts;
    }

    @Override
    public void run() {
        if (done.contains(type + "/" + part)) return;
        PostDiscoveryFilter ofPart = it -> FilterResult.includedIf(
            !(it.getSource().orElse(null) instanceof MethodSource source) || isOfPart(source.getMethodName()));
        current = ofClass = new Current(out.resolve(type));
        try {
            LauncherFactory.create(LauncherConfig.builder().enablePostDiscoveryFilterAutoRegistration(false).build())
                .execute(LauncherDiscoveryRequestBuilder.request()
                    .selectors(DiscoverySelectors.selectClass(type)).filters(ofPart)
                    .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                    .configurationParameter("junit.jupiter.execution.timeout.default", "150 s")
                    .build(), this);
        } catch (RuntimeException | LinkageError error) {
            error.printStackTrace();
            print("FAIL " + type + ": " + reason(error));
        }
        ofClass.end();
        if (ofClass.crash != null) print("CRASH " + type + ": " + ofClass.crash);
        append("progress", type + "/" + part);
    }

    private static void choose(List<String> selectors) {
        for (String selector : selectors) {
            var parts = SELECTOR.matcher(selector);
            if (!parts.matches()) throw new IllegalArgumentException("not CLASS[#METHOD[[VARIANT]]]: " + selector);
            var methods = CHOSEN.computeIfAbsent(parts.group(1), it -> new HashMap<>());
            if (parts.group(2) == null) continue;
            var variants = methods.computeIfAbsent(parts.group(2), it -> new HashSet<>());
            if (parts.group(3) != null) variants.add(Integer.valueOf(parts.group(3)));
        }
    }

    static boolean isSelected(String name, String method, String id) {
        var methods = CHOSEN.getOrDefault(name, Map.of());
        return !LEFT_OUT.contains(name + "#" + method) && !done.contains(id) && (methods.isEmpty() || methods.containsKey(method));
    }

    private boolean isOfPart(String method) {
        int hash = (type + "#" + method).hashCode();
        return Math.floorMod(hash / 10, parts) == part && (TENTH < 0 || Math.floorMod(hash, 10) == TENTH);
    }

    static Set<Integer> chosenVariants(String name, String method) {
        return CHOSEN.getOrDefault(name, Map.of()).getOrDefault(method, Set.of());
    }

    /** The number of a test's variant, or 0 if it has none. */
    static int variant(String id) {
        var found = VARIANT.matcher(id);
        return found.find() ? Integer.parseInt(found.group(1)) : 0;
    }

    private static String method(TestIdentifier test) {
        return test.getSource().orElse(null) instanceof MethodSource source ? source.getMethodName() : null;
    }

    private String name(TestIdentifier test) {
        int variant = variant(test.getUniqueId());
        return type + (method(test) == null ? "" : "#" + method(test)) + (variant > 0 ? "[" + variant + "]" : "");
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        if (!test.isTest()) return;
        current = new Current(out.resolve(name(test).replaceAll("[#\\[]", "-").replace("]", "")));
        startedAt = System.currentTimeMillis();
        RUNNING.put(this, test);
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        boolean hasFailed = result.getStatus() == TestExecutionResult.Status.FAILED;
        Throwable error = result.getThrowable().orElse(null);
        if (!test.isTest() && !hasFailed) return;
        RUNNING.remove(this);
        current.end();
        String line = String.format(Locale.ROOT, "%s (%.1f s)", name(test), (System.currentTimeMillis() - startedAt) / 1e3);
        try {
            if (hasFailed) {
                var trace = new StringWriter();
                error.printStackTrace(new PrintWriter(trace));
                Files.writeString(Files.createDirectories(current.logs).resolve("failure.txt"), test.getDisplayName() + "\n" + trace);
            } else if (current.crash == null) {
                Utils.delete(current.logs.toFile());
            }
        } catch (IOException cause) {
            throw new UncheckedIOException(cause);
        }
        String internals = hasFailed && !IS_KAFKA ? internals(error) : null;
        if (current.crash != null) print("CRASH " + line + ": " + current.crash);
        else if (internals != null) print("INTERNALS " + line + ": " + internals);
        else if (hasFailed) print("FAIL " + line + ": " + reason(error));
        else if ((current.hasCluster || ofClass.hasCluster) && error == null) print("PASS " + line);
        append("progress", test.getUniqueId());
        if (hasFailed && JOBS == 1 && !ofClass.hasCluster && Thread.getAllStackTraces().keySet().stream().anyMatch(it -> CLIENT_THREAD.matcher(it.getName()).lookingAt())) {
            Runtime.getRuntime().halt(75);
        }
    }

    /** Why a failure says nothing about Ottla, or null. */
    private String internals(Throwable error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof NeedsInternals) return cause.getMessage();
            if (String.valueOf(cause.getMessage()).matches("Unable to find metric.*|metric not found")) return "a JMX metric";
            if (cause instanceof ClassCastException && String.valueOf(cause.getMessage()).contains("MockitoMock")) return "QuorumController";
            // The stand-ins for Kafka's server classes have only the methods that can be answered.
            if (cause instanceof NoSuchMethodError && String.valueOf(cause.getMessage()).contains(" kafka.server.")) {
                return cause.getMessage().replaceAll(".* kafka\\.server\\.([\\w.$]+).*", "$1");
            }
        }
        return current.internals;
    }

    private static String reason(Throwable error) {
        String first = error.toString().lines().findFirst().orElse("").replace("org.opentest4j.AssertionFailedError: ", "");
        return first.length() > 300 ? first.substring(0, 300) + "..." : first;
    }

    private static void watch() {
        Predicate<Runner> hangs = it -> System.currentTimeMillis() - it.startedAt > HUNG_MS;
        while (RUNNING.keySet().stream().noneMatch(hangs)) Utils.sleep(1000);
        Thread.getAllStackTraces().forEach((thread, stack) -> System.out.println(thread.getName() + " " + Arrays.toString(stack)));
        abandon(hangs, "no result after " + HUNG_MS / 1000 + " s");
    }

    /** Fails some running tests and ends this JVM. The next one repeats the others. */
    private static synchronized void abandon(Predicate<Runner> fails, String why) {
        RUNNING.forEach((runner, test) -> {
            if (!fails.test(runner)) return;
            print("FAIL " + runner.name(test) + ": " + why);
            append("progress", test.getUniqueId());
        });
        ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly);
        Runtime.getRuntime().halt(75);
    }

    private static void print(String line) {
        append("results", line);
    }

    private static synchronized void append(String file, String line) {
        try {
            Files.writeString(out.resolve(file), line + "\n", CREATE, APPEND);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private static List<String> lines(Path file) throws IOException {
        return Files.readAllLines(file).stream().map(String::trim).filter(it -> !it.isEmpty() && !it.startsWith("#")).toList();
    }
}
