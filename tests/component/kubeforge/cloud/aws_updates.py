"""Changes the resources of `AwsEngine` in place where Pulumi's provider does, and keeps DNS records."""

from collections.abc import Callable, Collection
from typing import Any

from tests.component.kubeforge.cloud import strict
from tests.component.kubeforge.cloud.aws_engine import AwsEngine, Inputs, Made
from tests.component.kubeforge.cloud.plugin import CloudRejection, Properties

#: What changes in place, besides tags. All other inputs replace the resource.
_IN_PLACE = {
    "Instance": {"instanceType", "rootBlockDevice", "vpcSecurityGroupIds"},
    "InstanceState": {"state"},
    "LoadBalancer": {"subnets"},
    "Record": {"records"},
    "RolePolicy": {"policy"},
    "SecurityGroupIngressRule": {"cidrIpv4", "description"},
}


class AwsUpdates(AwsEngine):
    """Adds `replaces` and `update`."""

    def __init__(self, client: Callable[[str], Any]) -> None:
        super().__init__(client)
        self.route53 = strict.watch(client("route53"))

    def replaces(self, kind: str, changed: Collection[str]) -> Collection[str]:
        return set(changed) - {"tags", *_IN_PLACE.get(kind.rpartition(":")[2], ())}

    def update(self, kind: str, identity: str, old: Properties, new: Properties) -> Properties:
        type_name = kind.rpartition(":")[2]
        if any(old.get(name) != new.get(name) for name in _IN_PLACE.get(type_name, ())):
            getattr(self, f"_update_{type_name}")(identity, old, new)
        self._change_tags(type_name, identity, old.get("tags", {}), new.get("tags", {}))
        return {}

    def _change_tags(self, type_name: str, identity: str, old: dict[str, str], new: dict[str, str]) -> None:
        if old == new:
            return
        tags = [{"Key": key, "Value": value} for key, value in new.items()]
        removed = sorted(old.keys() - new.keys())
        if type_name in ("Role", "InstanceProfile"):
            noun, name = type_name.lower().replace("instance", "instance_"), {f"{type_name}Name": identity}
            getattr(self.iam, f"tag_{noun}")(Tags=tags, **name)
            if removed:
                getattr(self.iam, f"untag_{noun}")(TagKeys=removed, **name)
        elif identity.startswith("arn:"):
            self.elbv2.add_tags(ResourceArns=[identity], Tags=tags)
            if removed:
                self.elbv2.remove_tags(ResourceArns=[identity], TagKeys=removed)
        else:
            if type_name == "KeyPair":
                identity = self.ec2.describe_key_pairs(KeyNames=[identity])["KeyPairs"][0]["KeyPairId"]
            self.ec2.create_tags(Resources=[identity], Tags=tags)
            if removed:
                self.ec2.delete_tags(Resources=[identity], Tags=[{"Key": key} for key in removed])

    def _update_Instance(self, identity: str, old: Properties, new: Properties) -> None:
        self.ec2.modify_instance_attribute(InstanceId=identity, Groups=new["vpcSecurityGroupIds"])
        self.ec2.modify_instance_attribute(InstanceId=identity, InstanceType={"Value": new["instanceType"]})
        before, after = dict(old["rootBlockDevice"]), dict(new["rootBlockDevice"])
        instance = self.ec2.describe_instances(InstanceIds=[identity])["Reservations"][0]["Instances"][0]
        volume = instance["BlockDeviceMappings"][0]["Ebs"]["VolumeId"]
        self._change_tags("Volume", volume, before.pop("tags"), after.pop("tags"))
        assert before == after, "a machine with another disk is a new machine"

    def _update_InstanceState(self, identity: str, old: Properties, new: Properties) -> None:
        self.ec2.start_instances(InstanceIds=[identity])

    def _update_LoadBalancer(self, identity: str, old: Properties, new: Properties) -> None:
        self.elbv2.set_subnets(LoadBalancerArn=identity, Subnets=new["subnets"])

    def _update_RolePolicy(self, identity: str, old: Properties, new: Properties) -> None:
        role, _, name = identity.partition(":")
        self.iam.put_role_policy(RoleName=role, PolicyName=name, PolicyDocument=new["policy"])

    def _update_SecurityGroupIngressRule(self, identity: str, old: Properties, new: Properties) -> None:
        group = new["securityGroupId"]
        rule = {
            name[0].upper() + name[1:]: new[name] for name in ("ipProtocol", "fromPort", "toPort", "cidrIpv4")
        }
        filters = [{"Name": "group-id", "Values": [group]}]
        for other in self.ec2.describe_security_group_rules(Filters=filters)["SecurityGroupRules"]:
            if other["SecurityGroupRuleId"] != identity and rule.items() <= other.items():
                raise CloudRejection(f"api error InvalidPermission.Duplicate: the rule {rule} already exists")
        rule["Description"] = new["description"]
        self.ec2.modify_security_group_rules(
            GroupId=group, SecurityGroupRules=[{"SecurityGroupRuleId": identity, "SecurityGroupRule": rule}]
        )

    # -- DNS

    def find_record(self, identity: str) -> dict[str, Any] | None:
        zone, name, kind = identity.split("_")
        records = self.route53.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
        return next(
            (entry for entry in records if (entry["Name"], entry["Type"]) == (f"{name}.", kind)), None
        )

    def _change_record(self, action: str, zone: str, record: dict[str, Any] | None) -> None:
        batch = {"Changes": [{"Action": action, "ResourceRecordSet": record}]}
        self.route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch=batch)

    def _make_Record(self, name: str, inputs: Inputs, action: str = "CREATE") -> Made:
        zone, record = (
            inputs.pop("zoneId"),
            {
                "Name": inputs.pop("name"),
                "Type": inputs.pop("type"),
                "TTL": inputs.pop("ttl"),
                "ResourceRecords": [{"Value": value} for value in inputs.pop("records")],
            },
        )
        identity = f"{zone}_{record['Name']}_{record['Type']}"
        if action == "CREATE" and self.find_record(identity):
            raise CloudRejection(f"InvalidChangeBatch: Tried to create {identity} but it already exists")
        self._change_record(action, zone, record)
        return identity, {}

    def _update_Record(self, identity: str, old: Properties, new: Properties) -> None:
        self._make_Record("", dict(new), "UPSERT")

    def _delete_Record(self, identity: str) -> None:
        self._change_record("DELETE", identity.partition("_")[0], self.find_record(identity))
