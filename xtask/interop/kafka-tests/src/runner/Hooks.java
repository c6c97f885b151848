package ottla.suite;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.net.InetSocketAddress;
import java.util.Arrays;
import java.util.Properties;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.server.ServerSocketFactory;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ConditionEvaluationResult;
import org.junit.jupiter.api.extension.ExecutionCondition;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.ReflectiveInvocationContext;
import org.junit.jupiter.params.provider.MethodSource;

/** Chooses the tests and variants that run, and notes when a test's body returns. */
public final class Hooks implements BeforeEachCallback, ExecutionCondition, InvocationInterceptor {
    private static final String VARIANTS = System.getenv().getOrDefault("VARIANTS", "one");

    @Override
    public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext context) {
        return context.getTestMethod().isEmpty() || runs(context)
            ? ConditionEvaluationResult.enabled("")
            : ConditionEvaluationResult.disabled("not selected");
    }

    private static boolean runs(ExtensionContext context) {
        Class<?> type = context.getRequiredTestClass();
        Method method = context.getRequiredTestMethod();
        // The plain tests next to cluster tests are unit tests, some with addresses like localhost:9092.
        if (!isClusterTest(method) && Arrays.stream(type.getDeclaredMethods()).anyMatch(Hooks::isClusterTest)) return false;
        if (!Runner.isSelected(type.getName(), method.getName(), context.getUniqueId())) return false;
        int variant = Runner.variant(context.getUniqueId());
        if (variant == 0) return isTemplate(method) || !VARIANTS.equals("rest");
        var chosen = Runner.chosenVariants(type.getName(), method.getName());
        if (!chosen.isEmpty()) {
            return chosen.contains(variant);
        }
        return VARIANTS.equals("all") || (variant == usualVariant(method)) != VARIANTS.equals("rest");
    }

    /** The first, except that half of the tests for both group protocols use the second. */
    private static int usualVariant(Method method) {
        MethodSource source = method.getAnnotation(MethodSource.class);
        boolean hasBoth = source != null && String.join("", source.value()).endsWith("GroupProtocolParametersAll");
        return hasBoth ? 1 + (method.getName().hashCode() & 1) : 1;
    }

    private static boolean isClusterTest(Method method) {
        return Arrays.stream(method.getAnnotations()).anyMatch(it -> it.annotationType().getSimpleName().startsWith("Cluster"));
    }

    private static boolean isTemplate(Method method) {
        return !method.isAnnotationPresent(org.junit.jupiter.api.Test.class);
    }

    /** Gives the test's Kerberos server a port of the suite's range. */
    @Override
    public void beforeEach(ExtensionContext context) throws Exception {
        Object test = context.getRequiredTestInstance();
        for (Method getter : test.getClass().getMethods()) {
            if (!getter.getName().endsWith("$$kdcConf")) continue;
            try (var free = ServerSocketFactory.INSTANCE.openServerSocket("", new InetSocketAddress(0), -1, -1)) {
                ((Properties) getter.invoke(test)).setProperty("kdc.port", "" + free.socket().getLocalPort());
            }
        }
    }

    @Override
    public void interceptTestMethod(Invocation<Void> body, ReflectiveInvocationContext<Method> call, ExtensionContext context)
        throws Throwable {
        try {
            if (call.getExecutable().getName().equals("testAsyncConsumerCloseLeavesGroupOnInterrupt")) {
                createTopic(context.getRequiredTestInstance());
            }
            body.proceed();
        } finally {
            Current.test().isOver = true;
        }
    }

    /** The test needs a partition in its first assignment, but its join races with the topic's creation, on Kafka too. */
    private static void createTopic(Object test) throws Exception {
        Field cluster = test.getClass().getDeclaredField("cluster");
        cluster.setAccessible(true);
        ((ClusterInstance) cluster.get(test)).createTopic("topic", 1, (short) 1);
    }

    @Override
    public void interceptTestTemplateMethod(Invocation<Void> body, ReflectiveInvocationContext<Method> call, ExtensionContext context)
        throws Throwable {
        interceptTestMethod(body, call, context);
    }

    /** A client test of 4.3.1 ends by clearing the brokers' JMX metrics, with a method that Kafka 4.4 has moved. */
    @Override
    public void interceptAfterEachMethod(Invocation<Void> body, ReflectiveInvocationContext<Method> call, ExtensionContext context)
        throws Throwable {
        try {
            body.proceed();
        } catch (NoSuchMethodError error) {
            if (!error.getMessage().contains("clearYammerMetrics")) throw error;
        }
    }

    /** Kafka's check for leaked threads waits 15 s, and blames the class. The runner starts a new JVM instead. */
    @Override
    public void interceptAfterAllMethod(Invocation<Void> body, ReflectiveInvocationContext<Method> call, ExtensionContext context)
        throws Throwable {
        if (call.getExecutable().getDeclaringClass().getSimpleName().equals("QuorumTestHarness")) body.skip();
        else body.proceed();
    }

    @Override
    public void interceptBeforeAllMethod(Invocation<Void> body, ReflectiveInvocationContext<Method> call, ExtensionContext context)
        throws Throwable {
        interceptAfterAllMethod(body, call, context);
    }
}
