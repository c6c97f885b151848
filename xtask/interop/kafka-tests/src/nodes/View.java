package ottla.suite;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.util.*;
import java.util.function.Supplier;
import kafka.cluster.Partition;
import org.apache.kafka.storage.internals.log.LogManager;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import kafka.server.KafkaApis;
import kafka.server.ReplicaManager;
import kafka.server.SharedServer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.message.CreateAclsRequestData;
import org.apache.kafka.common.message.DeleteAclsRequestData;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.CreateAclsRequest;
import org.apache.kafka.common.requests.DeleteAclsRequest;
import org.apache.kafka.common.security.scram.internals.ScramMechanism;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.MetadataProvenance;
import org.apache.kafka.image.loader.MetadataLoader;
import org.apache.kafka.image.publisher.ControllerRegistrationsPublisher;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.metadata.MetadataRecordSerde;
import org.apache.kafka.metadata.PartitionRegistration;
import org.apache.kafka.raft.KafkaRaftClient;
import org.apache.kafka.raft.LeaderAndEpoch;
import org.apache.kafka.raft.LogOffsetMetadata;
import org.apache.kafka.raft.RaftLog;
import org.apache.kafka.security.CredentialProvider;
import org.apache.kafka.server.BrokerLifecycleManager;
import org.apache.kafka.server.authorizer.AclCreateResult;
import org.apache.kafka.server.authorizer.AclDeleteResult;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.server.common.KRaftVersion;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import org.mockito.MockMakers;
import org.mockito.Mockito;
import org.mockito.stubbing.Answer;
import scala.Option;
import scala.jdk.javaapi.OptionConverters;

/**
 * Stand-ins for the parts of a Kafka node that the test utilities ask whether a change has arrived. They answer from
 * the node's metrics, its directories, and its metadata log up to the offset that it has applied. Any other method
 * throws {@link NeedsInternals}.
 */
public final class View {
    private final Node node;
    private final KRaftMetadataCache cache;
    private Map<String, Long> metrics = Map.of();

    public View(Node node) {
        this.node = node;
        cache = new KRaftMetadataCache(node.id, () -> KRaftVersion.KRAFT_VERSION_0);
    }

    /** The metadata that the node has applied. A stopped node keeps its last. */
    private synchronized MetadataImage image() {
        scrape();
        MetadataImage image = cache.currentImage();
        long applied = metrics.getOrDefault("ottla_metadata_applied_offset", -1L);
        if (applied <= image.offset()) return image;
        var delta = new MetadataDelta.Builder().setImage(image).build();
        long last = image.offset();
        File[] segments = new File(node.config().metadataLogDir(), "__cluster_metadata-0").listFiles((it, name) -> name.endsWith(".log"));
        for (File segment : segments == null ? List.<File>of() : Arrays.stream(segments).sorted().toList()) {
            for (var batch : MemoryRecords.readableRecords(read(segment)).batches()) {
                for (var record : batch) {
                    if (record.offset() <= last || record.offset() > applied) continue;
                    last = record.offset();
                    if (batch.isControlBatch()) continue;
                    var message = MetadataRecordSerde.INSTANCE.read(new ByteBufferAccessor(record.value()), record.valueSize()).message();
                    if (!message.getClass().getSimpleName().endsWith("TransactionRecord")) delta.replay(message);
                }
                if (last == applied) break;
            }
        }
        cache.setImage(image = delta.apply(new MetadataProvenance(last, 0, 0, true)));
        // Ottla reports the offset before it has opened the partitions, and Kafka afterwards.
        for (int i = 0; i < 50 && node.isBrokerUp() && !hasOpened(image) && metric("ottla_metadata_applied_offset") == applied; i++) {
            Utils.sleep(20);
            scrape();
        }
        return image;
    }

    private boolean hasOpened(MetadataImage image) {
        var partitions = image.topics().topicsById().values().stream().flatMap(it -> it.partitions().values().stream()).toList();
        return metric("ottla_partitions_led") == partitions.stream().filter(it -> it.leader == node.id).count()
            && metric("ottla_partitions") == partitions.stream().filter(it -> Arrays.stream(it.replicas).anyMatch(id -> id == node.id)).count();
    }

    private synchronized void scrape() {
        Map<String, Long> found = new HashMap<>();
        (node.isUp() ? node.get("/metrics") : "").lines().filter(it -> it.startsWith("ottla_") && !it.contains("_bucket{")).forEach(line -> {
            int blank = line.lastIndexOf(' ');
            if (line.substring(blank + 1).matches("-?\\d+")) found.put(line.substring(0, blank), Long.valueOf(line.substring(blank + 1)));
        });
        metrics = found;
    }

    private synchronized long metric(String name) {
        return metrics.getOrDefault(name, -1L);
    }

    private synchronized long metric(String name, TopicPartition partition) {
        scrape();
        return metric(name + "{topic=\"" + partition.topic() + "\",partition=\"" + partition.partition() + "\"}");
    }

    private static ByteBuffer read(File file) {
        try {
            return ByteBuffer.wrap(Files.readAllBytes(file.toPath()));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    public KRaftMetadataCache metadataCache() {
        return mock(KRaftMetadataCache.class, call -> {
            image();
            return invoke(call.getMethod(), cache, call.getRawArguments());
        });
    }

    public SocketServer socketServer() {
        return fake(SocketServer.class, new Object() {
            int boundPort(ListenerName listener) { return node.port(listener.value()); }
            Object config() { return node.config(); }
        });
    }

    public SharedServer sharedServer() {
        return fake(SharedServer.class, new Object() {
            Object metaPropsEnsemble() { return node.shared.metaPropsEnsemble(); }
            Object raftManager() { return View.this.raftManager(); }
            Object loader() {
                return !node.isUp() ? null : fake(MetadataLoader.class, new Object() {
                    long lastAppliedOffset() { return image().offset(); }
                });
            }
        });
    }

    public KafkaRaftManager<?> raftManager() {
        return fake(KafkaRaftManager.class, new Object() {
            Object raftLog() {
                return fake(RaftLog.class, new Object() {
                    Object endOffset() { return new LogOffsetMetadata(image().offset() + 1); }
                });
            }
            Object client() {
                return fake(KafkaRaftClient.class, new Object() {
                    Object leaderAndEpoch() {
                        scrape();
                        int leader = (int) metric("ottla_quorum_leader");
                        return new LeaderAndEpoch(leader < 0 ? OptionalInt.empty() : OptionalInt.of(leader), (int) metric("ottla_quorum_epoch"));
                    }
                });
            }
        });
    }

    public Controller controller() {
        return fake(Controller.class, new Object() {
            boolean isActive() {
                scrape();
                return metric("ottla_active_controller") == 1;
            }
            Object waitForReadyBrokers(int count) {
                while (image().cluster().brokers().values().stream().filter(it -> !it.fenced()).count() < count) Utils.sleep(20);
                return completedFuture(null);
            }
            Object findAllTopicIds(Object context) { return completedFuture(new HashMap<>(image().topics().topicNameToIdView())); }
            Object findTopicIds(Object context, Collection<String> names) {
                Map<String, Object> ids = new HashMap<>();
                names.forEach(name -> ids.put(name, new ResultOrError<>(image().topics().getTopic(name).id())));
                return completedFuture(ids);
            }
        });
    }

    public ControllerRegistrationsPublisher registrations() {
        return fake(ControllerRegistrationsPublisher.class, new Object() {
            Object controllers() { return image().cluster().controllers(); }
        });
    }

    public Option<Plugin<Authorizer>> authorizerPlugin() {
        if (String.valueOf(node.config().originals().getOrDefault("authorizer.class.name", "")).isEmpty()) return Option.empty();
        return Option.apply(Plugin.wrapInstance(fake(Authorizer.class, new Object() {
            List<AclBinding> acls(AclBindingFilter filter) {
                return image().acls().acls().values().stream().map(it -> it.toBinding()).filter(filter::matches).toList();
            }
            Object createAcls(Object context, List<AclBinding> acls) throws IOException {
                send(new CreateAclsRequest.Builder(new CreateAclsRequestData().setCreations(acls.stream().map(CreateAclsRequest::aclCreation).toList())));
                return acls.stream().map(it -> completedFuture(AclCreateResult.SUCCESS)).toList();
            }
            Object deleteAcls(Object context, List<AclBindingFilter> filters) throws IOException {
                var results = filters.stream().map(filter -> completedFuture(new AclDeleteResult(
                    acls(filter).stream().map(AclDeleteResult.AclBindingDeleteResult::new).toList()))).toList();
                send(new DeleteAclsRequest.Builder(new DeleteAclsRequestData().setFilters(filters.stream().map(DeleteAclsRequest::deleteAclsFilter).toList())));
                return results;
            }
        }), null, "authorizer.class.name"));
    }

    /** Sends a request to this controller, which works if the anonymous user is a super user. */
    private void send(AbstractRequest.Builder<?> request) throws IOException {
        try (var socket = new Socket("127.0.0.1", node.firstPort.join())) {
            for (Errors error : Principals.call(socket, request.build()).errorCounts().keySet()) {
                if (error == Errors.CLUSTER_AUTHORIZATION_FAILED) throw new NeedsInternals("changes ACLs without a request");
                error.maybeThrow();
            }
        }
    }

    public KafkaApis apis() {
        return fake(KafkaApis.class, new Object() {
            int brokerId() { return node.id; }
            Object clusterId() { return node.shared.clusterId(); }
            Object metadataCache() { return View.this.metadataCache(); }
            Object authorizerPlugin() { return View.this.authorizerPlugin(); }
            boolean isConsumerGroupProtocolEnabled() {
                return node.config().getList("group.coordinator.rebalance.protocols").contains("consumer")
                    && image().features().finalizedVersions().getOrDefault("group.version", (short) 0) > 0;
            }
        });
    }

    public GroupCoordinator groupCoordinator() {
        return fake(GroupCoordinator.class, new Object() {
            Object groupMetadataTopicConfigs() {
                return Utils.mkProperties(Map.of("cleanup.policy", "compact", "compression.type", "producer",
                    "segment.bytes", node.config().getInt("offsets.topic.segment.bytes").toString()));
            }
        });
    }

    public BrokerLifecycleManager lifecycleManager() {
        return fake(BrokerLifecycleManager.class, new Object() {
            long brokerEpoch() { return image().cluster().broker(node.id).epoch(); }
            Object initialUnfenceFuture() { return completedFuture(null); }
        });
    }

    public DelegationTokenCache tokenCache() {
        return fake(DelegationTokenCache.class, new Object() {
            Object tokens() { return image().delegationTokens().tokens().values().stream().map(it -> it.tokenInformation()).toList(); }
        });
    }

    public CredentialProvider credentialProvider() {
        // The tests keep this object while they wait for a user, so it waits for the first user itself.
        for (int i = 0; i < 100 && image().scram().isEmpty(); i++) Utils.sleep(20);
        Utils.sleep(200);
        var provider = new CredentialProvider(ScramMechanism.mechanismNames(), null);
        image().scram().mechanisms().forEach((mechanism, users) ->
            users.forEach((user, secret) -> provider.updateCredential(mechanism, user, secret.toCredential())));
        return provider;
    }

    public LogManager logManager() {
        return fake(LogManager.class, new Object() {
            Object liveLogDirs() { return node.logDirs(); }
            Object getLog(TopicPartition partition) { return OptionConverters.toJava(log(partition)); }
            Object getLog(TopicPartition partition, boolean isFuture) {
                if (isFuture) throw new NeedsInternals("a future log");
                return getLog(partition);
            }
        });
    }

    public ReplicaManager replicaManager() {
        return fake(ReplicaManager.class, new Object() {
            Object logManager() { return View.this.logManager(); }
            Object metadataCache() { return View.this.metadataCache(); }
            Object localLog(TopicPartition partition) { return log(partition); }
            Object getLog(TopicPartition partition) { return log(partition); }
            Object localLogOrException(TopicPartition partition) { return log(partition).get(); }
            Object onlinePartition(TopicPartition partition) {
                var topic = image().topics().getTopic(partition.topic());
                PartitionRegistration state = topic == null ? null : topic.partitions().get(partition.partition());
                return state == null || log(partition).isEmpty() ? Option.empty() : Option.apply(fake(Partition.class, new Object() {
                    int getLeaderEpoch() { return state.leaderEpoch; }
                    Object leaderReplicaIdOpt() { return Option.apply(state.leader < 0 ? null : (Object) state.leader); }
                    Object leaderIdIfLocal() { return Option.apply(state.leader == node.id ? (Object) node.id : null); }
                    Object leaderLogIfLocal() { return state.leader == node.id ? log(partition) : Option.empty(); }
                }));
            }
        });
    }

    private Option<UnifiedLog> log(TopicPartition partition) {
        Supplier<Optional<File>> directory = () -> node.logDirs().stream().map(it -> new File(it, partition.toString())).filter(File::exists).findFirst();
        boolean exists = node.isBrokerUp() ? metric("ottla_log_end_offset", partition) >= 0 : directory.get().isPresent();
        return !exists ? Option.empty() : Option.apply(fake(UnifiedLog.class, new Object() {
            Object dir() {
                // A move renames two directories, one after the other.
                for (int i = 0; i < 50 && directory.get().isEmpty(); i++) Utils.sleep(20);
                return directory.get().orElseThrow();
            }
            long logStartOffset() { return metric("ottla_log_start_offset", partition); }
            /** No metric has the high watermark. The tests ask after a write with acks=all. */
            long highWatermark() { return logEndOffset(); }
            long logEndOffset() { return metric("ottla_log_end_offset", partition); }
        }));
    }

    /** An instance of `type` that passes each call to the method of `answers` with the same name. */
    private static <T> T fake(Class<T> type, Object answers) {
        return mock(type, call -> {
            String name = call.getMethod().getName();
            for (Method method : answers.getClass().getDeclaredMethods()) {
                if (method.getName().equals(name) && method.getParameterCount() == call.getRawArguments().length) {
                    return invoke(method, answers, call.getRawArguments());
                }
            }
            if (name.equals("toString")) return type.getSimpleName();
            throw new NeedsInternals(type.getSimpleName() + "." + name);
        });
    }

    private static <T> T mock(Class<T> type, Answer<?> answer) {
        String maker = Modifier.isFinal(type.getModifiers()) ? MockMakers.INLINE : MockMakers.SUBCLASS;
        return Mockito.mock(type, Mockito.withSettings().mockMaker(maker).stubOnly().defaultAnswer(answer));
    }

    private static Object invoke(Method method, Object target, Object[] arguments) throws Throwable {
        try {
            method.setAccessible(true);
            return method.invoke(target, arguments);
        } catch (InvocationTargetException error) {
            throw error.getCause();
        }
    }
}
