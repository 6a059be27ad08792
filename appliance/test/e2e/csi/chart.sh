#!/bin/bash
# chart.sh TOOLS: checks the chart, the manifest and the examples with helm and a kube-apiserver of its own.
# It runs in the repository's root. TOOLS/bin gets helm, kubectl, kube-apiserver and etcd from conda-forge.
# UPDATE=1 rewrites the manifest from the chart.
set -euo pipefail
tools=$1 csi=integrations/csi
if [ $# = 1 ]; then
	[ -x "$tools/bin/helm" ] ||
		micromamba create -q -y -p "$tools" --override-channels -c conda-forge kubernetes-helm kubernetes-client kubernetes-server etcd
	module=github.com/kubernetes-csi/external-snapshotter/client/v8@v8.2.0
	go -C / mod download $module
	exec unshare --net "$0" "$tools" "$(go env GOMODCACHE)/$module/config/crd"
fi
work=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$work"' EXIT
export PATH=$tools/bin:$PWD/build/bin:$PATH HOME=$work KUBECONFIG=$work/config

placeholders=(--namespace lunar-csi --set 'image=IMAGE,servers={SERVERS},fingerprint=FINGERPRINT,chapSecret=lunar-csi-chap')
helm lint --strict $csi/chart "${placeholders[@]}"
render() { helm template lunar-csi $csi/chart "${placeholders[@]}" "$@" | grep -v -e '^# Source' -e '^$'; }
{
	echo '# Rendered from chart/ by `make suite NAME=chart UPDATE=1`. Replace the three placeholders in capitals: image, servers, fingerprint.'
	echo '# It needs the Secrets lunar-csi (key "token") and lunar-csi-chap (key "keys").'
	render
} >"$work/manifest"
[ -z "${UPDATE-}" ] || cp "$work/manifest" $csi/lunar-csi.yaml
diff -u $csi/lunar-csi.yaml "$work/manifest"
sed -n 's/^ *- "\(--.*\)"$/\1/p' "$work/manifest" | grep -v -e csi-address -e registration | xargs lunar-csi --version
for missing in image servers chapSecret; do
	(! helm template $csi/chart "${placeholders[@]}" --set $missing=null 2>&1) | grep "set $missing"
done
render --set chapSecret=,noChap=true >"$work/no-chap"
(! grep chap-keys-file "$work/no-chap")

render --set-json 'storageClasses=[{"name":"slow","iops":2000000,"bandwidth":"100Mi"}]' |
	grep -c -e '^  iops: "2000000"$' -e '^  bandwidth: "100Mi"$' | grep -x 2

ip link set lo up
openssl genrsa -out "$work/key" 2048
echo test,admin,1,system:masters >"$work/users"
etcd --data-dir "$work/etcd" --unsafe-no-fsync >"$work/etcd.log" 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$work" --bind-address 127.0.0.1 --advertise-address 127.0.0.1 \
	--endpoint-reconciler-type none --token-auth-file "$work/users" --authorization-mode RBAC --allow-privileged \
	--service-account-issuer test --service-account-{,signing-}key-file="$work/key" >"$work/server.log" 2>&1 &
kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority "$work/apiserver.crt"
kubectl config set-credentials test --token test
kubectl config set-context test --cluster test --user test
kubectl config use-context test
timeout 180 sh -c 'until kubectl get --raw /readyz 2>/dev/null; do sleep 3; done' || { tail "$work"/*.log && exit 1; }
kubectl version
kubectl create -k "$2"
kubectl wait --for condition=established crd --all --timeout 2m
kubectl create serviceaccount default

# The manual's commands. No pod runs, so nothing can be awaited.
ln -s "$PWD/integrations" "$work/"
echo lunar_test >"$work/token"
sed -n '/^## Install the driver/,/^## Volumes/s/^    //p' appliance/docs/reference/kubernetes.md | grep -v -e '^podman' -e '^kubectl wait' |
	(cd "$work" && bash -ex)
kubectl apply --dry-run=server --validate=strict -f $csi/lunar-csi.yaml -f $csi/examples
# The generated key survives an upgrade.
chap() { helm upgrade lunar-csi $csi/chart -n lunar-csi --reuse-values --set chapSecret= >&2 &&
	kubectl get secret -n lunar-csi lunar-csi-generated-chap -o 'jsonpath={.data.keys}'; }
key=$(chap)
[ "${#key}" = 64 ]
[ "$(chap)" = "$key" ]
kubectl get deployment,daemonset -n lunar-csi -o yaml | grep -c 'secretName: lunar-csi-generated-chap' | grep -x 2
account=--as=system:serviceaccount:lunar-csi:lunar-csi-controller
kubectl auth can-i $account -A patch volumeattachments
kubectl auth can-i $account -A update volumesnapshots
kubectl auth can-i $account -n lunar-csi update leases
(! kubectl auth can-i $account -n lunar-csi get secrets)
helm upgrade lunar-csi $csi/chart -n lunar-csi --reuse-values \
	--set 'snapshots.enabled=false,node.multipath=false,storageClasses[0].name=fast,storageClasses[0].volume=2,storageClasses[0].fsType=xfs'
sed -n '/^#* After a failover/,/^#/s/^    //p' appliance/docs/reference/kubernetes.md | (cd "$work" && bash -ex)
kubectl get deployment -n lunar-csi -o yaml | grep -e --relocated=Volume1=
grep -F -e "--set-json 'relocated=[]'" appliance/docs/reference/kubernetes.md # the failback
helm upgrade lunar-csi $csi/chart -n lunar-csi --reuse-values --set-json 'relocated=[]'
kubectl get deployment -n lunar-csi -o yaml >"$work/deployment.yaml"
(! grep -e --relocated "$work/deployment.yaml")
helm uninstall lunar-csi -n lunar-csi
