// Upstream's client library against a running API server. Each check is a subcommand; it ends with 0, or with
// 1 and a line that tells what is wrong. Usage: client-go-checks KUBECONFIG CHECK NAMESPACE
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"sort"
	"strings"
	"sync"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	authenticationv1 "k8s.io/api/authentication/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	autoscalingv1 "k8s.io/api/autoscaling/v1"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	eventsv1 "k8s.io/api/events/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/watch"
	corev1apply "k8s.io/client-go/applyconfigurations/core/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/metadata/metadatainformer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	"k8s.io/client-go/util/retry"
)

const protobuf = "application/vnd.kubernetes.protobuf"

type session struct {
	context.Context
	config    *rest.Config // protobuf, and nothing else
	namespace string
}

var checks = map[string]func(session) error{
	"typed":            typed,
	"statuses":         statuses,
	"pages":            pages,
	"watch":            watches,
	"informers":        informersFollow,
	"metadata":         metadataOnly,
	"dynamic":          dynamicClient,
	"custom":           customResources,
	"apply":            serverSideApply,
	"leader-election":  leaderElection,
	"lost-increments":  increments,
	"collections":      collections,
	"delete-and-watch": deleteAndWatch,
	"subresources":     subresources,
}

func main() {
	if len(os.Args) != 4 {
		names := make([]string, 0, len(checks))
		for name := range checks {
			names = append(names, name)
		}
		sort.Strings(names)
		fmt.Fprintln(os.Stderr, "usage: client-go-checks KUBECONFIG CHECK NAMESPACE; checks:", strings.Join(names, " "))
		os.Exit(2)
	}
	config, err := clientcmd.BuildConfigFromFlags("", os.Args[1])
	if err != nil {
		fail(err)
	}
	config.ContentType, config.AcceptContentTypes = protobuf, protobuf
	config.QPS, config.Burst = 1000, 1000
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	check, found := checks[os.Args[2]]
	if !found {
		fail(fmt.Errorf("there is no check %q", os.Args[2]))
	}
	if err := check(session{ctx, config, os.Args[3]}); err != nil {
		fail(err)
	}
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}

func (s session) client() *kubernetes.Clientset { return kubernetes.NewForConfigOrDie(s.config) }

func (s session) json() *rest.Config {
	config := rest.CopyConfig(s.config)
	config.ContentType, config.AcceptContentTypes = "application/json", "application/json"
	return config
}

func (s session) pod(name string) *corev1.Pod {
	grace, token, user := int64(0), false, int64(0)
	return &corev1.Pod{
		Name: name, Namespace: s.namespace,
		Labels:      map[string]string{"app": name, "empty": ""},
		Annotations: map[string]string{"text": "línea\n\"ünïcode\" 漢字 \U0001f680"},
		Spec: corev1.PodSpec{
			TerminationGracePeriodSeconds: &grace,
			AutomountServiceAccountToken:  &token,
			NodeSelector:                  map[string]string{"none": "there"},
			Volumes:                       []corev1.Volume{{Name: "scratch", EmptyDir: &corev1.EmptyDirVolumeSource{}}},
			Containers: []corev1.Container{{
				Name: "app", Image: "example.com/app:1", Args: []string{"", "-v"},
				SecurityContext: &corev1.SecurityContext{RunAsUser: &user},
				Resources: corev1.ResourceRequirements{
					Requests: corev1.ResourceList{"cpu": resource.MustParse("0.25"), "memory": resource.MustParse("64Mi")},
				},
				ReadinessProbe: &corev1.Probe{
					HTTPGet: &corev1.HTTPGetAction{Path: "/", Port: intstr.FromString("web")},
				},
				Ports: []corev1.ContainerPort{{Name: "web", ContainerPort: 8080}},
			}},
		},
	}
}

// The same object in both content types, field by field.
func typed(s session) error {
	binary, text := s.client(), kubernetes.NewForConfigOrDie(s.json())
	created, err := binary.CoreV1().Pods(s.namespace).Create(s, s.pod("typed"), metav1.CreateOptions{})
	if err != nil {
		return err
	}
	if created.UID == "" || created.Status.QOSClass != corev1.PodQOSBurstable || *created.Spec.TerminationGracePeriodSeconds != 0 {
		return fmt.Errorf("the created pod is incomplete: %+v", created)
	}
	if got := created.Annotations["text"]; got != s.pod("").Annotations["text"] {
		return fmt.Errorf("text changed on its way: %q", got)
	}
	other, err := text.CoreV1().Pods(s.namespace).Get(s, "typed", metav1.GetOptions{})
	if err != nil {
		return err
	}
	if err := same(created, other); err != nil {
		return err
	}
	created.Spec.Containers[0].Image = "example.com/app:2"
	updated, err := binary.CoreV1().Pods(s.namespace).Update(s, created, metav1.UpdateOptions{})
	if err != nil {
		return err
	}
	now := metav1.NewTime(time.Unix(1_700_000_000, 0))
	updated.Status.Phase, updated.Status.StartTime = corev1.PodRunning, &now
	updated.Status.Conditions = []corev1.PodCondition{{Type: "Ready", Status: "True", LastTransitionTime: now}}
	updated, err = binary.CoreV1().Pods(s.namespace).UpdateStatus(s, updated, metav1.UpdateOptions{})
	if err != nil {
		return err
	}
	patched, err := binary.CoreV1().Pods(s.namespace).Patch(
		s, "typed", types.StrategicMergePatchType, []byte(`{"metadata":{"labels":{"more":"yes","app":null}}}`), metav1.PatchOptions{})
	if err != nil {
		return err
	}
	if patched.Labels["more"] != "yes" || patched.Labels["app"] != "" || !patched.Status.StartTime.Equal(&now) {
		return fmt.Errorf("the patched pod is wrong: %+v", patched)
	}
	if err := s.binaryData(binary, text); err != nil {
		return err
	}
	return s.workload(binary, text)
}

func (s session) binaryData(binary, text *kubernetes.Clientset) error {
	secret := &corev1.Secret{Name: "bytes", Data: map[string][]byte{"k": {0, 255, 10}, "none": {}}}
	if _, err := binary.CoreV1().Secrets(s.namespace).Create(s, secret, metav1.CreateOptions{}); err != nil {
		return err
	}
	one, err := binary.CoreV1().Secrets(s.namespace).Get(s, "bytes", metav1.GetOptions{})
	if err != nil {
		return err
	}
	other, err := text.CoreV1().Secrets(s.namespace).Get(s, "bytes", metav1.GetOptions{})
	if err != nil {
		return err
	}
	if string(one.Data["k"]) != string([]byte{0, 255, 10}) {
		return fmt.Errorf("bytes changed on their way: %v", one.Data)
	}
	return same(one, other)
}

func (s session) workload(binary, text *kubernetes.Clientset) error {
	replicas, share := int32(0), intstr.FromString("30%")
	labels := map[string]string{"app": "w"}
	deployment := &appsv1.Deployment{
		Name: "workload",
		Spec: appsv1.DeploymentSpec{
			Replicas: &replicas, Selector: &metav1.LabelSelector{MatchLabels: labels},
			Template: corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: labels}, Spec: s.pod("").Spec},
			Strategy: appsv1.DeploymentStrategy{
				Type:          appsv1.RollingUpdateDeploymentStrategyType,
				RollingUpdate: &appsv1.RollingUpdateDeployment{MaxSurge: &share},
			},
		},
	}
	deployment.Spec.Template.Spec.TerminationGracePeriodSeconds = nil
	one, err := binary.AppsV1().Deployments(s.namespace).Create(s, deployment, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	if one.Spec.Replicas == nil || *one.Spec.Replicas != 0 {
		return errors.New("zero replicas became something else")
	}
	other, err := text.AppsV1().Deployments(s.namespace).Get(s, "workload", metav1.GetOptions{})
	if err != nil {
		return err
	}
	scale, err := binary.AppsV1().Deployments(s.namespace).GetScale(s, "workload", metav1.GetOptions{})
	if err != nil {
		return err
	}
	scale.Spec.Replicas = 3
	if _, err := binary.AppsV1().Deployments(s.namespace).UpdateScale(s, "workload", scale, metav1.UpdateOptions{}); err != nil {
		return err
	}
	role := &rbacv1.Role{Name: "r", Rules: []rbacv1.PolicyRule{{Verbs: []string{"get"}, APIGroups: []string{""}, Resources: []string{"pods"}}}}
	if _, err := binary.RbacV1().Roles(s.namespace).Create(s, role, metav1.CreateOptions{}); err != nil {
		return err
	}
	return same(one, other)
}

// Compares by value of the JSON form, in which nil and empty are the same.
func same(one, other any) error {
	a, _ := json.Marshal(one)
	b, _ := json.Marshal(other)
	var x, y any
	_ = json.Unmarshal(a, &x)
	_ = json.Unmarshal(b, &y)
	x, y = untyped(x), untyped(y)
	if !reflect.DeepEqual(x, y) {
		return fmt.Errorf("protobuf and JSON differ:\n%s\n%s", a, b)
	}
	return nil
}

func untyped(value any) any {
	if fields, ok := value.(map[string]any); ok {
		delete(fields, "kind")
		delete(fields, "apiVersion")
	}
	return value
}

// Errors arrive as the types that controllers ask for.
func statuses(s session) error {
	client := s.client()
	pods := client.CoreV1().Pods(s.namespace)
	if _, err := pods.Get(s, "missing", metav1.GetOptions{}); !apierrors.IsNotFound(err) || err.Error() != `pods "missing" not found` {
		return fmt.Errorf("not found: %v", err)
	}
	pod, err := pods.Create(s, s.pod("status"), metav1.CreateOptions{})
	if err != nil {
		return err
	}
	if _, err := pods.Create(s, s.pod("status"), metav1.CreateOptions{}); !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("already exists: %v", err)
	}
	pod.ResourceVersion = "1"
	if _, err := pods.Update(s, pod, metav1.UpdateOptions{}); !apierrors.IsConflict(err) {
		return fmt.Errorf("conflict: %v", err)
	}
	invalid := s.pod("Invalid_Name")
	_, err = pods.Create(s, invalid, metav1.CreateOptions{})
	var status *apierrors.StatusError
	if !apierrors.IsInvalid(err) || !errors.As(err, &status) || status.Status().Details == nil || len(status.Status().Details.Causes) == 0 ||
		status.Status().Details.Causes[0].Field != "metadata.name" {
		return fmt.Errorf("invalid: %v", err)
	}
	version := "1"
	err = pods.Delete(s, "status", metav1.DeleteOptions{Preconditions: &metav1.Preconditions{ResourceVersion: &version}})
	if !apierrors.IsConflict(err) {
		return fmt.Errorf("precondition: %v", err)
	}
	if _, err := pods.List(s, metav1.ListOptions{Continue: "nonsense"}); !apierrors.IsBadRequest(err) {
		return fmt.Errorf("bad request: %v", err)
	}
	// Not by the typed client, which would try again for most of a minute.
	err = client.CoreV1().RESTClient().Get().Namespace(s.namespace).Resource("pods").
		Param("resourceVersion", "999999999").MaxRetries(0).Do(s).Error()
	if !apierrors.IsTimeout(err) || !apierrors.HasStatusCause(err, metav1.CauseTypeResourceVersionTooLarge) {
		return fmt.Errorf("too large: %v", err)
	}
	return nil
}

func pages(s session) error {
	client := s.client()
	for number := range 25 {
		item := &corev1.ConfigMap{Name: fmt.Sprintf("page-%02d", number), Labels: map[string]string{"page": fmt.Sprint(number % 2)}}
		if _, err := client.CoreV1().ConfigMaps(s.namespace).Create(s, item, metav1.CreateOptions{}); err != nil {
			return err
		}
	}
	options := metav1.ListOptions{Limit: 10}
	seen, left := []string{}, []int64{}
	for {
		page, err := client.CoreV1().ConfigMaps(s.namespace).List(s, options)
		if err != nil {
			return err
		}
		for _, item := range page.Items {
			seen = append(seen, item.Name)
		}
		if page.RemainingItemCount != nil {
			left = append(left, *page.RemainingItemCount)
		}
		if options.Continue = page.Continue; options.Continue == "" {
			break
		}
	}
	if len(seen) != 25 || !sort.StringsAreSorted(seen) || !reflect.DeepEqual(left, []int64{15, 5}) {
		return fmt.Errorf("pages: %v, remaining %v", seen, left)
	}
	odd, err := client.CoreV1().ConfigMaps(s.namespace).List(s, metav1.ListOptions{LabelSelector: "page=1"})
	if err != nil || len(odd.Items) != 12 || odd.ResourceVersion == "" {
		return fmt.Errorf("selected: %v, %w", len(odd.Items), err)
	}
	return nil
}

// Objects that move into and out of a selector are added and deleted.
func watches(s session) error {
	maps := s.client().CoreV1().ConfigMaps(s.namespace)
	list, err := maps.List(s, metav1.ListOptions{})
	if err != nil {
		return err
	}
	watcher, err := maps.Watch(s, metav1.ListOptions{ResourceVersion: list.ResourceVersion, LabelSelector: "seen=yes", AllowWatchBookmarks: true})
	if err != nil {
		return err
	}
	defer watcher.Stop()
	item := &corev1.ConfigMap{Name: "watched", Labels: map[string]string{"seen": "no"}}
	if _, err := maps.Create(s, item, metav1.CreateOptions{}); err != nil {
		return err
	}
	for step, seen := range []string{"yes", "yes", "no", "yes"} {
		patch := fmt.Sprintf(`{"metadata":{"labels":{"seen":%q}},"data":{"step":"%d"}}`, seen, step)
		if _, err := maps.Patch(s, "watched", types.MergePatchType, []byte(patch), metav1.PatchOptions{}); err != nil {
			return err
		}
	}
	if err := maps.Delete(s, "watched", metav1.DeleteOptions{}); err != nil {
		return err
	}
	wanted := []string{"ADDED 0", "MODIFIED 1", "DELETED 1", "ADDED 3", "DELETED 3"}
	for _, want := range wanted {
		select {
		case event := <-watcher.ResultChan():
			got, ok := event.Object.(*corev1.ConfigMap)
			if !ok {
				return fmt.Errorf("wanted %s, got %#v", want, event)
			}
			if found := fmt.Sprintf("%s %s", event.Type, got.Data["step"]); found != want {
				return fmt.Errorf("wanted %s, got %s", want, found)
			}
		case <-s.Done():
			return fmt.Errorf("%s did not come", want)
		}
	}
	old, err := maps.Watch(s, metav1.ListOptions{ResourceVersion: "999999999", TimeoutSeconds: new(int64)})
	if err == nil {
		old.Stop()
	}
	return nil
}

// What the scheduler, kubelets and controllers send besides plain objects.
func subresources(s session) error {
	client := s.client()
	node := &corev1.Node{Name: s.namespace}
	if _, err := client.CoreV1().Nodes().Create(s, node, metav1.CreateOptions{}); err != nil {
		return err
	}
	status := []byte(`{"status":{"conditions":[{"type":"Ready","status":"True"}],"capacity":{"pods":"110"}}}`)
	patched, err := client.CoreV1().Nodes().PatchStatus(s, node.Name, status)
	if err != nil || patched.Status.Capacity.Pods().Value() != 110 {
		return fmt.Errorf("node status: %+v %w", patched, err)
	}
	pods := client.CoreV1().Pods(s.namespace)
	if _, err := pods.Create(s, s.pod("bound"), metav1.CreateOptions{}); err != nil {
		return err
	}
	binding := &corev1.Binding{Name: "bound", Target: corev1.ObjectReference{Kind: "Node", Name: node.Name}}
	if err := pods.Bind(s, binding, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("bind: %w", err)
	}
	if err := pods.Bind(s, binding, metav1.CreateOptions{}); !apierrors.IsConflict(err) {
		return fmt.Errorf("bind again: %v", err)
	}
	bound, err := pods.List(s, metav1.ListOptions{FieldSelector: "spec.nodeName=" + node.Name})
	if err != nil || len(bound.Items) != 1 {
		return fmt.Errorf("bound pods: %+v %w", bound, err)
	}
	if err := pods.EvictV1(s, &policyv1.Eviction{Name: "bound"}); err != nil {
		return fmt.Errorf("evict: %w", err)
	}
	token, err := client.CoreV1().ServiceAccounts(s.namespace).CreateToken(s, "default", &authenticationv1.TokenRequest{
		Spec: authenticationv1.TokenRequestSpec{Audiences: []string{"here"}}}, metav1.CreateOptions{})
	if err != nil || token.Status.Token == "" || token.Status.ExpirationTimestamp.Before(&metav1.Time{Time: time.Now()}) {
		return fmt.Errorf("token: %+v %w", token, err)
	}
	review, err := client.AuthenticationV1().TokenReviews().Create(s, &authenticationv1.TokenReview{
		Spec: authenticationv1.TokenReviewSpec{Token: token.Status.Token, Audiences: []string{"here"}}}, metav1.CreateOptions{})
	if err != nil || !review.Status.Authenticated || len(review.Status.User.Extra) == 0 || len(review.Status.User.Groups) < 3 {
		return fmt.Errorf("review: %+v %w", review, err)
	}
	access, err := client.AuthorizationV1().SubjectAccessReviews().Create(s, &authorizationv1.SubjectAccessReview{
		Spec: authorizationv1.SubjectAccessReviewSpec{User: "nobody", Extra: map[string]authorizationv1.ExtraValue{"a": {"b", "c"}},
			ResourceAttributes: &authorizationv1.ResourceAttributes{Verb: "get", Resource: "pods"}}}, metav1.CreateOptions{})
	if err != nil || access.Status.Allowed || len(access.Spec.Extra["a"]) != 2 {
		return fmt.Errorf("access: %+v %w", access, err)
	}
	rules, err := client.AuthorizationV1().SelfSubjectRulesReviews().Create(s, &authorizationv1.SelfSubjectRulesReview{
		Spec: authorizationv1.SelfSubjectRulesReviewSpec{Namespace: s.namespace}}, metav1.CreateOptions{})
	if err != nil || len(rules.Status.ResourceRules) == 0 {
		return fmt.Errorf("rules: %+v %w", rules, err)
	}
	event, err := client.EventsV1().Events(s.namespace).Create(s, &eventsv1.Event{
		Name: "happened", EventTime: metav1.NowMicro(), ReportingController: "example.com/test", ReportingInstance: "one",
		Action: "Testing", Reason: "Tested", Type: "Normal", Regarding: corev1.ObjectReference{Kind: "Pod", Namespace: s.namespace, Name: "bound"},
	}, metav1.CreateOptions{})
	if err != nil || event.Regarding.Name != "bound" || event.EventTime.IsZero() {
		return fmt.Errorf("event: %+v %w", event, err)
	}
	old, err := client.CoreV1().Events(s.namespace).List(s, metav1.ListOptions{FieldSelector: "involvedObject.name=bound"})
	if err != nil || len(old.Items) == 0 || old.Items[0].Reason != "Tested" {
		return fmt.Errorf("events of the core group: %+v %w", old, err)
	}
	service := &corev1.Service{Name: "s", Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeNodePort, Ports: []corev1.ServicePort{{Port: 80}}}}
	made, err := client.CoreV1().Services(s.namespace).Create(s, service, metav1.CreateOptions{})
	if err != nil || made.Spec.ClusterIP == "" || made.Spec.Ports[0].NodePort == 0 || made.Spec.Ports[0].TargetPort.IntValue() != 80 {
		return fmt.Errorf("service: %+v %w", made, err)
	}
	scaler, err := client.AutoscalingV1().HorizontalPodAutoscalers(s.namespace).Create(s, &autoscalingv1.HorizontalPodAutoscaler{
		Name: "h", Spec: autoscalingv1.HorizontalPodAutoscalerSpec{MaxReplicas: 2, ScaleTargetRef: autoscalingv1.CrossVersionObjectReference{APIVersion: "apps/v1", Kind: "Deployment", Name: "d"}},
	}, metav1.CreateOptions{})
	if err != nil || scaler.Spec.MaxReplicas != 2 || *scaler.Spec.MinReplicas != 1 {
		return fmt.Errorf("autoscaler: %+v %w", scaler, err)
	}
	newer, err := client.AutoscalingV2().HorizontalPodAutoscalers(s.namespace).List(s, metav1.ListOptions{})
	if err != nil || len(newer.Items) != 1 || len(newer.Items[0].Spec.Metrics) != 1 {
		return fmt.Errorf("autoscalers, converted: %+v %w", newer, err)
	}
	return client.CoreV1().Nodes().Delete(s, node.Name, metav1.DeleteOptions{})
}

func deleteAndWatch(s session) error {
	pods := s.client().CoreV1().Pods(s.namespace)
	if _, err := pods.Create(s, s.pod("going"), metav1.CreateOptions{}); err != nil {
		return err
	}
	zero := int64(0)
	watcher, err := pods.Watch(s, metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector("metadata.name", "going").String()})
	if err != nil {
		return err
	}
	defer watcher.Stop()
	if err := pods.Delete(s, "going", metav1.DeleteOptions{GracePeriodSeconds: &zero}); err != nil {
		return err
	}
	for event := range watcher.ResultChan() {
		if event.Type == watch.Deleted {
			return nil
		}
	}
	return errors.New("the deletion was not seen")
}

func informersFollow(s session) error {
	client := s.client()
	factory := informers.NewSharedInformerFactoryWithOptions(client, 0, informers.WithNamespace(s.namespace))
	seen := newRecord()
	informer := factory.Core().V1().ConfigMaps().Informer()
	if _, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(obj any) { seen.add("add " + obj.(*corev1.ConfigMap).Name) },
		UpdateFunc: func(_, obj any) {
			item := obj.(*corev1.ConfigMap)
			seen.add("update " + item.Name + " " + item.Data["n"])
		},
		DeleteFunc: func(obj any) { seen.add("delete " + obj.(*corev1.ConfigMap).Name) },
	}); err != nil {
		return err
	}
	pods := factory.Core().V1().Pods().Lister()
	factory.Apps().V1().Deployments().Informer()
	factory.Coordination().V1().Leases().Informer()
	factory.Discovery().V1().EndpointSlices().Informer()
	factory.Start(s.Done())
	for kind, synced := range factory.WaitForCacheSync(s.Done()) {
		if !synced {
			return fmt.Errorf("%v did not sync", kind)
		}
	}
	maps := client.CoreV1().ConfigMaps(s.namespace)
	if _, err := maps.Create(s, &corev1.ConfigMap{Name: "informed"}, metav1.CreateOptions{}); err != nil {
		return err
	}
	for n := range 3 {
		if _, err := maps.Patch(s, "informed", types.MergePatchType, []byte(fmt.Sprintf(`{"data":{"n":"%d"}}`, n)), metav1.PatchOptions{}); err != nil {
			return err
		}
	}
	if err := maps.Delete(s, "informed", metav1.DeleteOptions{}); err != nil {
		return err
	}
	if _, err := client.CoreV1().Pods(s.namespace).Create(s, s.pod("informed"), metav1.CreateOptions{}); err != nil {
		return err
	}
	if err := seen.wait(s, "add informed", "delete informed"); err != nil {
		return err
	}
	for s.Err() == nil {
		if pod, err := pods.Pods(s.namespace).Get("informed"); err == nil && pod.Spec.Containers[0].Image == "example.com/app:1" {
			return nil
		}
		time.Sleep(10 * time.Millisecond)
	}
	return errors.New("the pod did not come to the lister")
}

type record struct {
	sync.Mutex
	items map[string]bool
}

func newRecord() *record { return &record{items: map[string]bool{}} }

func (r *record) add(item string) {
	r.Lock()
	defer r.Unlock()
	r.items[item] = true
}

func (r *record) wait(ctx context.Context, wanted ...string) error {
	for {
		r.Lock()
		missing := []string{}
		for _, item := range wanted {
			if !r.items[item] {
				missing = append(missing, item)
			}
		}
		r.Unlock()
		if len(missing) == 0 {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("not seen: %v", missing)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

var configMaps = schema.GroupVersionResource{Version: "v1", Resource: "configmaps"}

func metadataOnly(s session) error {
	config := rest.CopyConfig(s.config)
	config.ContentType, config.AcceptContentTypes = "", ""
	client := metadata.NewForConfigOrDie(config)
	maps := s.client().CoreV1().ConfigMaps(s.namespace)
	item := &corev1.ConfigMap{Name: "meta", Labels: map[string]string{"a": "b"}, Data: map[string]string{"large": "x"}}
	if _, err := maps.Create(s, item, metav1.CreateOptions{}); err != nil {
		return err
	}
	one, err := client.Resource(configMaps).Namespace(s.namespace).Get(s, "meta", metav1.GetOptions{})
	if err != nil || one.Labels["a"] != "b" {
		return fmt.Errorf("one: %+v %w", one, err)
	}
	list, err := client.Resource(configMaps).Namespace(s.namespace).List(s, metav1.ListOptions{})
	if err != nil || len(list.Items) == 0 || list.ResourceVersion == "" {
		return fmt.Errorf("list: %+v %w", list, err)
	}
	seen := newRecord()
	factory := metadatainformer.NewFilteredSharedInformerFactory(client, 0, s.namespace, nil)
	if _, err := factory.ForResource(configMaps).Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(obj any) { seen.add("add " + obj.(*metav1.PartialObjectMetadata).Name) },
		DeleteFunc: func(obj any) { seen.add("delete") },
	}); err != nil {
		return err
	}
	factory.Start(s.Done())
	factory.WaitForCacheSync(s.Done())
	if err := client.Resource(configMaps).Namespace(s.namespace).Delete(s, "meta", metav1.DeleteOptions{}); err != nil {
		return err
	}
	return seen.wait(s, "add meta", "delete")
}

func dynamicClient(s session) error {
	client := dynamic.NewForConfigOrDie(s.json())
	maps := client.Resource(configMaps).Namespace(s.namespace)
	obj := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1", "kind": "ConfigMap", "metadata": map[string]any{"name": "dynamic"}, "data": map[string]any{"k": "v"},
	}}
	if _, err := maps.Create(s, obj, metav1.CreateOptions{}); err != nil {
		return err
	}
	watcher, err := maps.Watch(s, metav1.ListOptions{FieldSelector: "metadata.name=dynamic"})
	if err != nil {
		return err
	}
	defer watcher.Stop()
	if event := <-watcher.ResultChan(); event.Type != watch.Added {
		return fmt.Errorf("first event: %+v", event)
	}
	if _, err := maps.Patch(s, "dynamic", types.JSONPatchType, []byte(`[{"op":"replace","path":"/data/k","value":"w"}]`), metav1.PatchOptions{}); err != nil {
		return err
	}
	event := <-watcher.ResultChan()
	value, _, _ := unstructured.NestedString(event.Object.(*unstructured.Unstructured).Object, "data", "k")
	if event.Type != watch.Modified || value != "w" {
		return fmt.Errorf("second event: %+v", event)
	}
	return maps.Delete(s, "dynamic", metav1.DeleteOptions{})
}

// Custom resources are JSON; their metadata alone can be protobuf.
func customResources(s session) error {
	client := dynamic.NewForConfigOrDie(s.json())
	group := s.namespace + ".example.com"
	definitions := client.Resource(schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions"})
	definition := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": map[string]any{"name": "widgets." + group},
		"spec": map[string]any{
			"group": group, "scope": "Namespaced", "names": map[string]any{"plural": "widgets", "kind": "Widget"},
			"versions": []any{map[string]any{"name": "v1", "served": true, "storage": true, "schema": map[string]any{"openAPIV3Schema": map[string]any{
				"type": "object", "properties": map[string]any{"size": map[string]any{"type": "integer", "default": int64(3)}},
			}}}},
		},
	}}
	if _, err := definitions.Create(s, definition, metav1.CreateOptions{}); err != nil {
		return err
	}
	resource := schema.GroupVersionResource{Group: group, Version: "v1", Resource: "widgets"}
	widgets := client.Resource(resource).Namespace(s.namespace)
	widget := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": group + "/v1", "kind": "Widget", "metadata": map[string]any{"name": "one", "labels": map[string]any{"a": "b"}},
	}}
	var created *unstructured.Unstructured
	for {
		var err error
		if created, err = widgets.Create(s, widget, metav1.CreateOptions{}); err == nil {
			break
		}
		if !apierrors.IsNotFound(err) || s.Err() != nil {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
	if size, _, _ := unstructured.NestedInt64(created.Object, "size"); size != 3 {
		return fmt.Errorf("no default: %v", created.Object)
	}
	config := rest.CopyConfig(s.config)
	config.ContentType, config.AcceptContentTypes = "", ""
	seen := newRecord()
	factory := metadatainformer.NewFilteredSharedInformerFactory(metadata.NewForConfigOrDie(config), 0, s.namespace, nil)
	if _, err := factory.ForResource(resource).Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(obj any) { seen.add("add " + obj.(*metav1.PartialObjectMetadata).Labels["a"]) },
		DeleteFunc: func(obj any) { seen.add("delete") },
	}); err != nil {
		return err
	}
	factory.Start(s.Done())
	factory.WaitForCacheSync(s.Done())
	if err := widgets.Delete(s, "one", metav1.DeleteOptions{}); err != nil {
		return err
	}
	if err := seen.wait(s, "add b", "delete"); err != nil {
		return err
	}
	return definitions.Delete(s, definition.GetName(), metav1.DeleteOptions{})
}

func serverSideApply(s session) error {
	maps := s.client().CoreV1().ConfigMaps(s.namespace)
	wanted := corev1apply.ConfigMap("applied", s.namespace).WithData(map[string]string{"a": "1", "b": "2"})
	if _, err := maps.Apply(s, wanted, metav1.ApplyOptions{FieldManager: "one"}); err != nil {
		return err
	}
	other := corev1apply.ConfigMap("applied", s.namespace).WithData(map[string]string{"a": "2"})
	if _, err := maps.Apply(s, other, metav1.ApplyOptions{FieldManager: "two"}); !apierrors.IsConflict(err) {
		return fmt.Errorf("a conflict was expected: %v", err)
	}
	applied, err := maps.Apply(s, other, metav1.ApplyOptions{FieldManager: "two", Force: true})
	if err != nil || applied.Data["a"] != "2" || applied.Data["b"] != "2" {
		return fmt.Errorf("forced: %+v %w", applied, err)
	}
	shrunk := corev1apply.ConfigMap("applied", s.namespace)
	applied, err = maps.Apply(s, shrunk, metav1.ApplyOptions{FieldManager: "one"})
	if err != nil || applied.Data["a"] != "2" || len(applied.Data) != 1 {
		return fmt.Errorf("given up: %+v %w", applied, err)
	}
	return nil
}

// Two candidates; the second leads when the first has given up.
func leaderElection(s session) error {
	led := make(chan string, 2)
	run := func(ctx context.Context, id string) {
		leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
			Lock: &resourcelock.LeaseLock{
				LeaseMeta:  metav1.ObjectMeta{Name: "leader", Namespace: s.namespace},
				Client:     s.client().CoordinationV1(),
				LockConfig: resourcelock.ResourceLockConfig{Identity: id},
			},
			LeaseDuration: 3 * time.Second, RenewDeadline: 2 * time.Second, RetryPeriod: 200 * time.Millisecond,
			ReleaseOnCancel: true,
			Callbacks: leaderelection.LeaderCallbacks{
				OnStartedLeading: func(context.Context) { led <- id },
				OnStoppedLeading: func() {},
			},
		})
	}
	first, resign := context.WithCancel(s)
	defer resign()
	go run(first, "one")
	if got := <-led; got != "one" {
		return fmt.Errorf("%s leads", got)
	}
	go run(s, "two")
	resign()
	select {
	case <-led:
	case <-s.Done():
		return errors.New("nobody took over")
	}
	lease, err := s.client().CoordinationV1().Leases(s.namespace).Get(s, "leader", metav1.GetOptions{})
	if err != nil || lease.Spec.HolderIdentity == nil || *lease.Spec.HolderIdentity != "two" || *lease.Spec.LeaseTransitions < 1 {
		return fmt.Errorf("lease: %+v %w", lease, err)
	}
	return s.leaseTimes(lease)
}

func (s session) leaseTimes(lease *coordinationv1.Lease) error {
	if time.Since(lease.Spec.RenewTime.Time) > 10*time.Second || lease.Spec.RenewTime.Nanosecond() == 0 {
		return fmt.Errorf("the renewal has no sensible time: %v", lease.Spec.RenewTime)
	}
	return nil
}

// Many writers add one to one number with optimistic updates.
func increments(s session) error {
	client := s.client()
	maps := client.CoreV1().ConfigMaps(s.namespace)
	start := &corev1.ConfigMap{Name: "counter", Data: map[string]string{"n": "0"}}
	if _, err := maps.Create(s, start, metav1.CreateOptions{}); err != nil {
		return err
	}
	const writers, each = 8, 25
	backoff := retry.DefaultRetry
	backoff.Steps = 1000
	failures := make(chan error, writers)
	for range writers {
		go func() {
			for range each {
				if err := retry.RetryOnConflict(backoff, func() error {
					item, err := maps.Get(s, "counter", metav1.GetOptions{})
					if err != nil {
						return err
					}
					var n int
					fmt.Sscan(item.Data["n"], &n)
					item.Data["n"] = fmt.Sprint(n + 1)
					_, err = maps.Update(s, item, metav1.UpdateOptions{})
					return err
				}); err != nil {
					failures <- err
					return
				}
			}
			failures <- nil
		}()
	}
	for range writers {
		if err := <-failures; err != nil {
			return err
		}
	}
	item, err := maps.Get(s, "counter", metav1.GetOptions{})
	if err != nil || item.Data["n"] != fmt.Sprint(writers*each) {
		return fmt.Errorf("%s of %d: %w", item.Data["n"], writers*each, err)
	}
	return nil
}

func collections(s session) error {
	maps := s.client().CoreV1().ConfigMaps(s.namespace)
	for n := range 5 {
		item := &corev1.ConfigMap{Name: fmt.Sprintf("gone-%d", n), Labels: map[string]string{"go": "away"}}
		if _, err := maps.Create(s, item, metav1.CreateOptions{}); err != nil {
			return err
		}
	}
	if err := maps.DeleteCollection(s, metav1.DeleteOptions{}, metav1.ListOptions{LabelSelector: "go=away"}); err != nil {
		return err
	}
	left, err := maps.List(s, metav1.ListOptions{LabelSelector: "go=away"})
	if err != nil || len(left.Items) != 0 {
		return fmt.Errorf("%d are left: %w", len(left.Items), err)
	}
	return nil
}
