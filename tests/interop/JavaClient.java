// Kudu's Java client writes, scans and alters a table, and compares what it reads with a map of what it wrote.
// It prints the name of each step that is done. After "kill UUID" it waits for a line: that server is dead then.
import static org.apache.kudu.client.KuduPredicate.*;

import java.util.*;
import java.util.function.*;
import org.apache.kudu.*;
import org.apache.kudu.ColumnSchema.ColumnSchemaBuilder;
import org.apache.kudu.client.*;
import org.apache.kudu.client.AsyncKuduScanner.*;
import org.apache.kudu.client.KuduScanner.KuduScannerBuilder;

public class JavaClient {
  static final int ROWS = 6000;
  static final long PATIENCE_MS = 120_000;
  static final TreeMap<Integer, String> written = new TreeMap<>();
  static KuduClient client;
  static KuduTable table;

  public static void main(String[] arguments) throws Exception {
    client = new KuduClient.KuduClientBuilder(arguments[0]).defaultOperationTimeoutMs(PATIENCE_MS)
        .defaultAdminOperationTimeoutMs(PATIENCE_MS).build();
    table = client.createTable("java", new Schema(List.of(
        new ColumnSchemaBuilder("id", Type.INT32).key(true).build(),
        new ColumnSchemaBuilder("text", Type.STRING).nullable(true).build())),
        new CreateTableOptions().addHashPartitions(List.of("id"), 2).setNumReplicas(3));
    for (String step : List.of("writes", "tokens", "modes", "predicates", "history", "alterations", "failover")) {
      JavaClient.class.getDeclaredMethod(step).invoke(null);
      System.out.println(step);
    }
    client.close();
  }

  static void writes() throws Exception {
    write(table::newInsert, id -> id < ROWS / 2, "first");
    Insert again = table.newInsert();
    again.getRow().addInt("id", 1);
    same(true, client.newSession().apply(again).getRowError().getErrorStatus().isAlreadyPresent());
  }

  // Ranges end where rowsets do, so more rows are written until the servers have flushed twice.
  static void tokens() throws Exception {
    List<KuduScanToken> tokens = List.of();
    for (long end = System.currentTimeMillis() + PATIENCE_MS; tokens.size() <= 2; Thread.sleep(100)) {
      same(true, System.currentTimeMillis() < end);
      int first = written.size();
      write(table::newInsert, id -> id >= first && id < first + 10, "second");
      tokens = client.newScanTokenBuilder(table).setSplitSizeBytes(1).readMode(ReadMode.READ_AT_SNAPSHOT).build();
    }
    write(table::newInsert, id -> !written.containsKey(id), "third");
    Map<Integer, String> found = new TreeMap<>();
    for (KuduScanToken token : tokens) {
      add(found, KuduScanToken.deserializeIntoScanner(token.serialize(), client));
    }
    same(written, found);
  }

  static void modes() throws Exception {
    for (ReadMode mode : ReadMode.values()) {
      for (RowDataFormat format : RowDataFormat.values()) {
        write(table::newUpdate, id -> id % 97 == 0, mode + " " + format);
        KuduScanner scanner = scan().readMode(mode).batchSizeBytes(66_000).replicaSelection(
            mode == ReadMode.READ_LATEST ? ReplicaSelection.LEADER_ONLY : ReplicaSelection.CLOSEST_REPLICA).build();
        scanner.setRowDataFormat(format);
        same(written, add(new TreeMap<>(), scanner));
      }
    }
    same(4000, count(scan().limit(4000)));
    same(ROWS, count(scan().setProjectedColumnNames(List.of())));
  }

  static void predicates() throws Exception {
    ColumnSchema key = table.getSchema().getColumn("id"), text = table.getSchema().getColumn("text");
    expect(scan().addPredicate(newComparisonPredicate(key, ComparisonOp.EQUAL, 7)), id -> id == 7);
    expect(scan().addPredicate(newComparisonPredicate(key, ComparisonOp.GREATER, 5900)), id -> id > 5900);
    expect(scan().addPredicate(newInListPredicate(key, List.of(3, 5000, -1))), id -> id == 3 || id == 5000);
    expect(scan().addPredicate(newInListPredicate(text, List.of("first 4", "none"))), id -> id == 4);
    expect(scan().addPredicate(newComparisonPredicate(text, ComparisonOp.LESS_EQUAL, "first 2")),
        id -> written.get(id) != null && written.get(id).compareTo("first 2") <= 0);
    expect(scan().addPredicate(newIsNullPredicate(text)), id -> written.get(id) == null);
    expect(scan().addPredicate(newIsNotNullPredicate(text)), id -> written.get(id) != null);
    PartialRow bound = table.getSchema().newPartialRow();
    bound.addInt("id", 100);
    expect(scan().lowerBound(bound), id -> id >= 100);
    expect(scan().exclusiveUpperBound(bound), id -> id < 100);
  }

  static void history() throws Exception {
    long since = client.getLastPropagatedTimestamp() + 1;
    Map<Integer, String> before = new TreeMap<>(written);
    write(table::newUpsert, id -> id % 50 == 1, "changed");
    write(table::newDelete, id -> id % 50 == 2, null);
    same(before, add(new TreeMap<>(), scan().snapshotTimestampRaw(since).build()));
    int changes = 0;
    for (RowResult row : scan().diffScan(since, client.getLastPropagatedTimestamp() + 1).build()) {
      same(row.isDeleted() ? 2 : 1, row.getInt("id") % 50);
      same((row.isDeleted() ? before : written).get(row.getInt("id")), row.getObject("text"));
      changes++;
    }
    same(ROWS / 25, changes);
  }

  static void alterations() throws Exception {
    client.alterTable("java", new AlterTableOptions().addColumn("added", Type.INT32, 7));
    table = client.openTable("java");
    ColumnSchema added = table.getSchema().getColumn("added");
    expect(scan().addPredicate(newComparisonPredicate(added, ComparisonOp.EQUAL, 7)), id -> true);
    client.alterTable("java", new AlterTableOptions().renameColumn("added", "renamed"));
    try {
      throw new AssertionError(count(scan()) + " rows with a column that is gone");
    } catch (KuduException refused) {
      same(true, refused.getStatus().isInvalidArgument());
    }
    client.alterTable("java", new AlterTableOptions().dropColumn("renamed"));
    table = client.openTable("java");
  }

  static void failover() throws Exception {
    KuduScanner scanner = scan().setFaultTolerant(true).batchSizeBytes(20_000).build();
    Map<Integer, String> before = new TreeMap<>(written), found = add(new TreeMap<>(), scanner.nextRows());
    scanner.keepAlive();
    // The client tells no other way which server a scanner reads from: "tablet@[uuid(address)[L],...]".
    System.out.println("kill " + scanner.currentTablet().toString().replaceAll(".*(\\w{32})[^,]*\\[L].*", "$1"));
    new Scanner(System.in).nextLine();
    write(table::newUpsert, id -> id % 3 == 0, "after the kill");
    same(before, add(found, scanner));
    expect(scan(), id -> true);
  }

  // A null `word` goes with deletes.
  static void write(Supplier<Operation> kind, IntPredicate chosen, String word) throws Exception {
    KuduSession session = client.newSession();
    session.setFlushMode(SessionConfiguration.FlushMode.AUTO_FLUSH_BACKGROUND);
    for (int id : java.util.stream.IntStream.range(0, ROWS).filter(chosen).toArray()) {
      Operation operation = kind.get();
      operation.getRow().addInt("id", id);
      written.remove(id);
      if (word != null) {
        written.put(id, id % 13 == 0 ? null : word + " " + id);
        operation.getRow().addObject("text", written.get(id));
      }
      session.apply(operation);
    }
    session.close();
    same(List.of(), List.of(session.getPendingErrors().getRowErrors()));
  }

  static KuduScannerBuilder scan() {
    return client.newScannerBuilder(table).readMode(ReadMode.READ_AT_SNAPSHOT);
  }

  static int count(KuduScannerBuilder builder) throws KuduException {
    int count = 0;
    for (KuduScanner scanner = builder.build(); scanner.hasMoreRows(); ) {
      count += scanner.nextRows().getNumRows();
    }
    return count;
  }

  static Map<Integer, String> add(Map<Integer, String> found, Iterable<RowResult> rows) {
    for (RowResult row : rows) {
      same(false, found.containsKey(row.getInt("id")));
      found.put(row.getInt("id"), (String) row.getObject("text"));
    }
    return found;
  }

  static void expect(KuduScannerBuilder builder, Predicate<Integer> chosen) {
    Map<Integer, String> wanted = new TreeMap<>(written);
    wanted.keySet().removeIf(chosen.negate());
    same(wanted, add(new TreeMap<>(), builder.build()));
  }

  static void same(Object wanted, Object found) {
    if (!Objects.equals(wanted, found)) {
      throw new AssertionError(String.format("wanted %.300s, found %.300s", wanted, found));
    }
  }
}
