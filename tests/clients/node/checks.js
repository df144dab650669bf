// The checks that test_clients.py describes, with @kubernetes/client-node.
import { once } from "node:events";
import { copyFileSync, mkdirSync } from "node:fs";
import { createServer } from "node:net";
import { PassThrough } from "node:stream";
import { text } from "node:stream/consumers";
import * as k8s from "@kubernetes/client-node";

const [check, name] = process.argv.slice(2);
const config = new k8s.KubeConfig();
config.loadFromDefault();

const checks = {
  watch: () =>
    new Promise((resolve, reject) => {
      const query = { fieldSelector: `metadata.name=${name}` };
      const report = (type) => {
        console.log(type);
        if (type === "DELETED") resolve();
      };
      new k8s.Watch(config).watch("/api/v1/namespaces/default/configmaps", query, report, reject);
    }),

  async apply() {
    const object = { apiVersion: "v1", kind: "ConfigMap", metadata: { name, namespace: "default" }, data: { a: "b" } };
    const objects = k8s.KubernetesObjectApi.makeApiClient(config);
    await objects.patch(object, undefined, undefined, name, true, k8s.PatchStrategy.ServerSideApply);
  },

  async logs() {
    const output = new PassThrough();
    await new k8s.Log(config).log("default", "target", "main", output);
    console.log(await text(output));
  },

  async exec() {
    const [input, output, errors] = [new PassThrough(), new PassThrough(), new PassThrough()];
    // With these properties the client takes the output for a terminal, and sends its size.
    Object.assign(output, { columns: 80, rows: 24 });
    input.write("hello\n");
    const status = await new Promise((resolve, reject) => {
      const exec = new k8s.Exec(config);
      exec.exec("default", "target", "main", ["sh", "/script"], output, errors, input, false, resolve).catch(reject);
    });
    console.log(`${output.read()}${errors.read()}${status.details.causes[0].message}`);
  },

  async copy() {
    const copier = new k8s.Cp(config);
    for (let number = 0; number < 10; number++) {
      // The copies overlap, so each has its own file.
      mkdirSync(`files-${number}`);
      copyFileSync("upload", `files-${number}/${number}`);
      await copier.cpToPod("default", "target", "main", `files-${number}`, `/tmp/${name}`);
    }
    await copier.cpFromPod("default", "target", "main", "download", ".", "/");
  },

  async "port-forward"() {
    const forward = new k8s.PortForward(config);
    const server = createServer((socket) => forward.portForward("default", "target", [8080], socket, null, socket));
    await once(server.listen(0, "127.0.0.1"), "listening");
    console.log(await (await fetch(`http://127.0.0.1:${server.address().port}/page`)).text());
  },
};

await checks[check]();
// Copies continue after their promises are fulfilled, and end by themselves.
if (check !== "copy") process.exit(0);
