// The checks that test_clients.py describes, with Java's official client.
import com.google.gson.reflect.TypeToken;
import io.kubernetes.client.Copy;
import io.kubernetes.client.Exec;
import io.kubernetes.client.PodLogs;
import io.kubernetes.client.PortForward;
import io.kubernetes.client.custom.V1Patch;
import io.kubernetes.client.openapi.ApiClient;
import io.kubernetes.client.openapi.Configuration;
import io.kubernetes.client.openapi.apis.CoreV1Api;
import io.kubernetes.client.openapi.models.V1ConfigMap;
import io.kubernetes.client.openapi.models.V1ObjectMeta;
import io.kubernetes.client.util.Config;
import io.kubernetes.client.util.PatchUtils;
import io.kubernetes.client.util.Watch;

void main(String[] arguments) {
  try {
    ApiClient client = Config.defaultClient().setReadTimeout(0);
    Configuration.setDefaultApiClient(client);
    run(client, arguments[0], arguments[1]);
  } catch (Exception error) {
    error.printStackTrace();
    System.exit(1);
  }
  System.exit(0);
}

String firstLine(InputStream stream) throws Exception {
  return new BufferedReader(new InputStreamReader(stream)).readLine();
}

void run(ApiClient client, String check, String name) throws Exception {
  var core = new CoreV1Api(client);
  switch (check) {
    case "watch" -> {
      var call = core.listNamespacedConfigMap("default").fieldSelector("metadata.name=" + name).watch(true);
      var type = new TypeToken<Watch.Response<V1ConfigMap>>() {}.getType();
      for (var event : Watch.<V1ConfigMap>createWatch(client, call.buildCall(null), type)) {
        IO.println(event.type);
        if (event.type.equals("DELETED")) break;
      }
    }
    case "apply" -> {
      var object = new V1ConfigMap().apiVersion("v1").kind("ConfigMap");
      object.metadata(new V1ObjectMeta().name(name)).putDataItem("a", "b");
      var call = core.patchNamespacedConfigMap(name, "default", new V1Patch(object.toJson())).fieldManager(name);
      PatchUtils.patch(V1ConfigMap.class, () -> call.buildCall(null), V1Patch.PATCH_FORMAT_APPLY_YAML, client);
    }
    case "logs" -> IO.println(firstLine(new PodLogs().streamNamespacedPodLog("default", "target", "main")));
    case "exec" -> {
      Process exec = new Exec().exec("default", "target", new String[] {"sh", "/script"}, true, false);
      var output = exec.getInputStream();
      var errors = exec.getErrorStream();
      exec.getOutputStream().write("hello\n".getBytes());
      exec.getOutputStream().flush();
      IO.println(firstLine(output) + "\n" + firstLine(errors) + "\n" + exec.waitFor());
    }
    case "copy" -> {
      for (int number = 0; number < 10; number++) {
        // Waiting for the result never ends, because this client cannot close the command's input.
        new Copy().copyFileToPodAsync("default", "target", "main", Path.of("upload"), Path.of("/tmp", name, "" + number));
      }
      Copy.copyFileFromPod("default", "target", "/download", Path.of("download"));
    }
    case "port-forward" -> {
      var forward = new PortForward().forward("default", "target", List.of(8080));
      forward.getOutboundStream(8080).write("GET /page HTTP/1.0\r\n\r\n".getBytes());
      forward.getOutboundStream(8080).flush();
      var response = new BufferedReader(new InputStreamReader(forward.getInputStream(8080)));
      while (!response.readLine().isEmpty()) {}
      IO.println(response.readLine());
    }
    default -> throw new IllegalArgumentException(check);
  }
}
