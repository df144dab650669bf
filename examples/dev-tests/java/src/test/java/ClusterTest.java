import static org.junit.jupiter.api.Assertions.assertEquals;

import io.fabric8.kubernetes.client.Config;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import java.io.File;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;

class ClusterTest {
  static JsonNode cluster;

  @BeforeAll
  static void start() throws Exception {
    var process = new ProcessBuilder("kubeforge", "dev", "--background", "-o", "json")
        .redirectError(ProcessBuilder.Redirect.INHERIT).start();
    cluster = new ObjectMapper().readTree(process.getInputStream());
    assertEquals(0, process.waitFor());
  }

  @AfterAll
  static void stop() throws Exception {
    new ProcessBuilder("kubeforge", "dev", "--stop", "--port", cluster.get("port").asString()).start().waitFor();
  }

  @Test
  void clusterHasANode() {
    var config = Config.fromKubeconfig(new File(cluster.get("kubeconfig").asString()));
    try (var client = new KubernetesClientBuilder().withConfig(config).build()) {
      assertEquals(1, client.nodes().list().getItems().size());
    }
  }
}
