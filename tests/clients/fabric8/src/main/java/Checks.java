// The checks that test_clients.py describes, with fabric8's client.
import io.fabric8.kubernetes.api.model.ConfigMap;
import io.fabric8.kubernetes.api.model.ConfigMapBuilder;
import io.fabric8.kubernetes.client.KubernetesClient;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.Watcher;
import io.fabric8.kubernetes.client.WatcherException;

void main(String[] arguments) throws Exception {
  try (KubernetesClient client = new KubernetesClientBuilder().build()) {
    run(client, arguments[0], arguments[1]);
  }
  System.exit(0);
}

void run(KubernetesClient client, String check, String name) throws Exception {
  var pod = client.pods().inNamespace("default").withName("target");
  var configMaps = client.configMaps().inNamespace("default");
  switch (check) {
    case "watch" -> {
      var deleted = new CountDownLatch(1);
      configMaps.withName(name).watch(new Watcher<ConfigMap>() {
        public void eventReceived(Action action, ConfigMap object) {
          IO.println(action);
          if (action == Action.DELETED) deleted.countDown();
        }

        public void onClose(WatcherException error) {}
      });
      deleted.await();
    }
    case "apply" -> {
      var object = new ConfigMapBuilder().withNewMetadata().withName(name).endMetadata().addToData("a", "b");
      configMaps.resource(object.build()).fieldManager(name).serverSideApply();
    }
    case "logs" -> IO.print(pod.getLog());
    case "exec" -> {
      var output = new ByteArrayOutputStream();
      var errors = new ByteArrayOutputStream();
      try (var exec = pod.redirectingInput().writingOutput(output).writingError(errors).exec("sh", "/script")) {
        exec.getInput().write("hello\n".getBytes());
        exec.getInput().flush();
        int code = exec.exitCode().get();
        IO.print(output + "" + errors + code);
      }
    }
    case "copy" -> {
      for (int number = 0; number < 10; number++) {
        if (!pod.file("/tmp/" + name + "/" + number).upload(Path.of("upload"))) {
          throw new IllegalStateException("the upload failed");
        }
      }
      pod.file("/download").copy(Path.of("download").toAbsolutePath());
    }
    case "port-forward" -> {
      try (var forward = pod.portForward(8080)) {
        var page = URI.create("http://127.0.0.1:" + forward.getLocalPort() + "/page").toURL();
        page.openStream().transferTo(System.out);
      }
    }
    default -> throw new IllegalArgumentException(check);
  }
}
