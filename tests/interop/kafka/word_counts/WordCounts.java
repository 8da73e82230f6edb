import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.processor.StateRestoreListener;

/**
 * Counts the values of the topic {@code words}, in total and per minute, until stdin is closed. The
 * only argument is a file with the settings of Kafka Streams.
 */
final class WordCounts {
  private WordCounts() {}

  static void main(String[] arguments) throws IOException {
    var settings = new Properties();
    try (var file = Files.newBufferedReader(Path.of(arguments[0]))) {
      settings.load(file);
    }
    try (var streams = new KafkaStreams(topology(), settings)) {
      streams.setGlobalStateRestoreListener(new RestoreReport());
      streams.setStateListener((state, _) -> {
        if (state == KafkaStreams.State.ERROR) {
          Runtime.getRuntime().halt(1);
        }
      });
      streams.start();
      System.in.readAllBytes();
    }
  }

  private static Topology topology() {
    var text = Serdes.String();
    var builder = new StreamsBuilder();
    var words =
        builder.stream("words", Consumed.with(text, text))
            .groupBy((_, word) -> word, Grouped.with("by-word", text, text));
    words
        .count(Materialized.as("totals"))
        .toStream()
        .mapValues(count -> count.toString())
        .to("totals", Produced.with(text, text));
    words
        .windowedBy(TimeWindows.ofSizeAndGrace(Duration.ofMinutes(1), Duration.ofHours(1)))
        .count(Materialized.as("minutes"))
        .toStream()
        .map(
            (key, count) -> KeyValue.pair(key.key() + "@" + key.window().start(), count.toString()))
        .to("minutes", Produced.with(text, text));
    return builder.build();
  }

  /** Prints the number of records that a store has restored from each partition. */
  private static final class RestoreReport implements StateRestoreListener {
    @Override
    public void onRestoreStart(TopicPartition partition, String store, long start, long end) {}

    @Override
    public void onBatchRestored(TopicPartition partition, String store, long end, long count) {}

    @Override
    public void onRestoreEnd(TopicPartition partition, String store, long count) {
      IO.println("restored " + store + " " + count);
    }
  }
}
