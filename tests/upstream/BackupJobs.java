// Runs Kudu's backup and restore jobs in one local Spark session. Each line of input is `backup` or `restore` and the
// job's arguments, separated by tabs. The response is `job: true` or `job: false`.
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import org.apache.kudu.backup.BackupOptions;
import org.apache.kudu.backup.KuduBackup;
import org.apache.kudu.backup.KuduRestore;
import org.apache.kudu.backup.RestoreOptions;
import org.apache.spark.sql.SparkSession;
import scala.collection.JavaConverters;

public class BackupJobs {
  public static void main(String[] unused) throws Exception {
    SparkSession spark = SparkSession.builder().master("local[1]").config("spark.ui.enabled", "false")
        .config("spark.driver.host", "127.0.0.1").config("spark.driver.bindAddress", "127.0.0.1").getOrCreate();
    spark.sparkContext().setLogLevel("ERROR");
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line; (line = input.readLine()) != null; ) {
      String[] words = line.split("\t");
      var arguments = JavaConverters.asScalaBuffer(Arrays.asList(words).subList(1, words.length));
      boolean succeeded = words[0].equals("backup") ? KuduBackup.run(BackupOptions.parse(arguments).get(), spark)
                                                    : KuduRestore.run(RestoreOptions.parse(arguments).get(), spark);
      System.out.println("job: " + succeeded);
    }
    System.exit(0);
  }
}
