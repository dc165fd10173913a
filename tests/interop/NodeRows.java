// Kudu's Java client on a group of nodes. It prints the rows of table "t", which a node has written, and adds one.
// It then creates table "java", writes 100 rows, and prints how many replicas and rows that has.
import java.util.*;
import org.apache.kudu.client.*;

public class NodeRows {
  public static void main(String[] arguments) throws Exception {
    try (KuduClient client = new KuduClient.KuduClientBuilder(arguments[0]).defaultOperationTimeoutMs(120_000)
        .defaultAdminOperationTimeoutMs(120_000).build()) {
      KuduTable existing = client.openTable("t");
      System.out.println(rows(client, existing));
      insert(client, existing, 50, 51);
      KuduTable created = client.createTable("java", existing.getSchema(),
          new CreateTableOptions().addHashPartitions(List.of("id"), 2));
      insert(client, created, 0, 100);
      System.out.println(client.openTable("java").getNumReplicas() + " " + rows(client, created).size());
    }
  }

  static void insert(KuduClient client, KuduTable table, long first, long end) throws KuduException {
    KuduSession session = client.newSession();
    for (long id = first; id < end; id++) {
      Insert insert = table.newInsert();
      insert.getRow().addLong("id", id);
      insert.getRow().addString("value", "java");
      OperationResponse response = session.apply(insert);
      if (response.hasRowError()) {
        throw new AssertionError(response.getRowError());
      }
    }
  }

  static Map<Long, String> rows(KuduClient client, KuduTable table) {
    Map<Long, String> found = new TreeMap<>();
    for (RowResult row : client.newScannerBuilder(table).readMode(AsyncKuduScanner.ReadMode.READ_AT_SNAPSHOT).build()) {
      found.put(row.getLong("id"), row.getString("value"));
    }
    return found;
  }
}
