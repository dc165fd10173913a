import org.apache.kudu.client.KuduClient;
import org.apache.kudu.client.KuduScanner;
import org.apache.kudu.client.KuduTable;

/** For tserver.py: scans MASTER TABLE for each line on standard input, and prints the row count and the seconds. */
public class TserverScanner {
  public static void main(String[] arguments) throws Exception {
    try (KuduClient client = new KuduClient.KuduClientBuilder(arguments[0]).build()) {
      KuduTable table = client.openTable(arguments[1]);
      for (java.util.Scanner lines = new java.util.Scanner(System.in); lines.hasNextLine(); lines.nextLine()) {
        long began = System.nanoTime();
        long count = 0;
        KuduScanner scanner = client.newScannerBuilder(table).build();
        while (scanner.hasMoreRows()) {
          count += scanner.nextRows().getNumRows();
        }
        System.out.println(count + " " + (System.nanoTime() - began) / 1e9);
      }
    }
  }
}
