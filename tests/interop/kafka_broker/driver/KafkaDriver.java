import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.TopicPartitionInfo;
import org.apache.kafka.common.serialization.LongDeserializer;
import org.apache.kafka.common.serialization.LongSerializer;

/**
 * Kafka's clients for ../scenarios.py. It reads one command per line, and prints one line for each:
 * `ok` with the result, or `error` with the reason.
 *
 * <p>Usage: KafkaDriver BOOTSTRAP_SERVERS
 */
public final class KafkaDriver {
  private static final int PARTITIONS = 6;
  private static final int RECORD_INTERVAL_MS = 2;

  private record Position(int partition, long offset) {}

  private final Map<String, Object> settings = new HashMap<>();
  private final Admin admin;

  /** The position of each acknowledged record, by its value. */
  private final Map<Long, Position> acknowledged = new ConcurrentHashMap<>();

  private Thread producer;
  private volatile boolean isProducing = true;

  private KafkaDriver(String servers) {
    settings.put("bootstrap.servers", servers);
    settings.put("request.timeout.ms", 60_000);
    settings.put("default.api.timeout.ms", 90_000);
    settings.put("linger.ms", 50);
    admin = Admin.create(settings);
  }

  static void main(String[] arguments) throws Exception {
    var driver = new KafkaDriver(arguments[0]);
    for (String line; (line = IO.readln()) != null; ) {
      try {
        IO.println("ok " + driver.execute(line.split(" ")));
      } catch (ExecutionException | RuntimeException error) {
        IO.println("error " + error.toString().replace('\n', ' '));
      }
    }
    System.exit(0);
  }

  private Object execute(String[] words) throws ExecutionException, InterruptedException {
    return switch (words[0]) {
      case "brokers" -> ids(List.copyOf(admin.describeCluster().nodes().get()));
      case "controller" -> admin.describeCluster().controller().get().id();
      case "topics" -> String.join(" ", admin.listTopics().names().get());
      case "create" ->
          admin
              .createTopics(List.of(new NewTopic(words[1], PARTITIONS, Short.parseShort(words[2]))))
              .all()
              .get();
      case "delete" -> admin.deleteTopics(List.of(words[1])).all().get();
      case "replicas" ->
          partitions(words[1]).stream()
              .map(it -> ids(it.replicas()) + "/" + ids(it.isr()))
              .collect(Collectors.joining(" "));
      case "reassign" ->
          reassign(words[1], Arrays.stream(words).skip(2).map(Integer::valueOf).toList());
      case "produce" -> startProducer(words[1]);
      case "acknowledged" -> acknowledged.size();
      case "missing" -> countMissing(words[1]);
      default -> throw new IllegalArgumentException("unknown command " + words[0]);
    };
  }

  private static String ids(List<Node> nodes) {
    return nodes.stream().map(Node::idString).sorted().collect(Collectors.joining(","));
  }

  private List<TopicPartitionInfo> partitions(String topic)
      throws ExecutionException, InterruptedException {
    return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions();
  }

  private Void reassign(String topic, List<Integer> brokers)
      throws ExecutionException, InterruptedException {
    var targets = new HashMap<TopicPartition, Optional<NewPartitionReassignment>>();
    for (int partition = 0; partition < PARTITIONS; partition++) {
      targets.put(
          new TopicPartition(topic, partition), Optional.of(new NewPartitionReassignment(brokers)));
    }
    return admin.alterPartitionReassignments(targets).all().get();
  }

  /** Produces records in the background. The default settings wait for all in-sync replicas. */
  private Void startProducer(String topic) {
    producer =
        new Thread(() -> {
          var serializer = new LongSerializer();
          try (var client = new KafkaProducer<>(settings, serializer, serializer)) {
            for (long next = 0; isProducing; next++) {
              long value = next;
              client.send(
                  new ProducerRecord<>(topic, value, value),
                  (stored, error) -> {
                    if (error == null) {
                      acknowledged.put(value, new Position(stored.partition(), stored.offset()));
                    }
                  });
              Thread.sleep(RECORD_INTERVAL_MS);
            }
          } catch (InterruptedException error) {
            throw new IllegalStateException(error);
          }
        });
    producer.start();
    return null;
  }

  /** Stops the producer, and counts the acknowledged records that are not at their positions. */
  private int countMissing(String topic) throws ExecutionException, InterruptedException {
    isProducing = false;
    producer.join();
    var missing = new HashMap<>(acknowledged);
    var partitions =
        partitions(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
    var deserializer = new LongDeserializer();
    try (var consumer = new KafkaConsumer<>(settings, deserializer, deserializer)) {
      consumer.assign(partitions);
      consumer.seekToBeginning(partitions);
      var ends = consumer.endOffsets(partitions);
      while (partitions.stream().anyMatch(it -> consumer.position(it) < ends.get(it))) {
        for (var record : consumer.poll(Duration.ofSeconds(1))) {
          missing.remove(record.value(), new Position(record.partition(), record.offset()));
        }
      }
    }
    return missing.size();
  }
}
