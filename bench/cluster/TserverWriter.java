import org.apache.kudu.client.KuduClient;
import org.apache.kudu.client.KuduSession;
import org.apache.kudu.client.KuduTable;
import org.apache.kudu.client.OperationResponse;
import org.apache.kudu.client.Upsert;

/**
 * For tserver.py: writes single rows to MASTER TABLE. For each number on standard input it writes that many, and
 * prints the seconds between each acknowledgement and the one before it.
 */
public class TserverWriter {
  public static void main(String[] arguments) throws Exception {
    try (KuduClient client = new KuduClient.KuduClientBuilder(arguments[0]).build()) {
      KuduTable table = client.openTable(arguments[1]);
      KuduSession session = client.newSession();
      java.util.Scanner counts = new java.util.Scanner(System.in);
      long key = 0;
      while (counts.hasNextInt()) {
        long before = System.nanoTime();
        for (int left = counts.nextInt(); left > 0; left--) {
          Upsert upsert = table.newUpsert();
          upsert.getRow().addLong("key", key++);
          OperationResponse response = session.apply(upsert);
          if (response.hasRowError()) {
            throw new IllegalStateException(response.getRowError().toString());
          }
          long now = System.nanoTime();
          System.out.println((now - before) / 1e9);
          before = now;
        }
      }
    }
  }
}
