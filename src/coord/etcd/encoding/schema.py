"""Declares etcd's messages in a compact text form. Both the protobuf and the JSON encoding are built from it.

Each line has a message's name and its fields. A field is `name:type`. Its number is one more than that of the previous
field, unless it is given after `=`. `*` marks a repeated field. `?` marks a field of a `oneof`, which is None if it is
missing. Other missing scalar fields have their default value.

In Python, a message is a list of its field values, in this order. For a range, a put or a delete, that list is also the
argument list of coord's own request. The packages match those of etcd's .proto files. An enum that only one message
uses is declared inside that message.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from attrs import frozen

_TEXT: Final = """
package mvccpb
KeyValue key:bytes create_revision:int64 mod_revision:int64 version:int64 value:bytes lease:int64
Event type:EventType kv:KeyValue prev_kv:KeyValue

package authpb
UserAddOptions no_password:bool
Permission permType:Type key:bytes range_end:bytes
User name:bytes password:bytes roles:string* options:UserAddOptions
Role name:bytes keyPermission:Permission*

package leasepb
Lease ID:int64 TTL:int64 RemainingTTL:int64

package etcdserverpb
ResponseHeader cluster_id:uint64 member_id:uint64 revision:int64 raft_term:uint64
RangeRequest key:bytes range_end:bytes limit:int64 revision:int64 sort_order:SortOrder sort_target:SortTarget
    serializable:bool keys_only:bool count_only:bool min_mod_revision:int64 max_mod_revision:int64
    min_create_revision:int64 max_create_revision:int64
RangeResponse header:ResponseHeader kvs:KeyValue* more:bool count:int64
RangeStreamResponse range_response:RangeResponse
PutRequest key:bytes value:bytes lease:int64 prev_kv:bool ignore_value:bool ignore_lease:bool
PutResponse header:ResponseHeader prev_kv:KeyValue
DeleteRangeRequest key:bytes range_end:bytes prev_kv:bool
DeleteRangeResponse header:ResponseHeader deleted:int64 prev_kvs:KeyValue*
Compare result:CompareResult target:CompareTarget key:bytes version:int64? create_revision:int64? mod_revision:int64?
    value:bytes? lease:int64? range_end:bytes=64
RequestOp request_range:RangeRequest? request_put:PutRequest? request_delete_range:DeleteRangeRequest?
    request_txn:TxnRequest?
ResponseOp response_range:RangeResponse? response_put:PutResponse? response_delete_range:DeleteRangeResponse?
    response_txn:TxnResponse?
TxnRequest compare:Compare* success:RequestOp* failure:RequestOp*
TxnResponse header:ResponseHeader succeeded:bool responses:ResponseOp*
CompactionRequest revision:int64 physical:bool
CompactionResponse header:ResponseHeader

WatchRequest create_request:WatchCreateRequest? cancel_request:WatchCancelRequest?
    progress_request:WatchProgressRequest?
WatchCreateRequest key:bytes range_end:bytes start_revision:int64 progress_notify:bool filters:FilterType* prev_kv:bool
    watch_id:int64 fragment:bool
WatchCancelRequest watch_id:int64
WatchProgressRequest
WatchResponse header:ResponseHeader watch_id:int64 created:bool canceled:bool compact_revision:int64
    cancel_reason:string fragment:bool events:Event*=11

LeaseGrantRequest TTL:int64 ID:int64
LeaseGrantResponse header:ResponseHeader ID:int64 TTL:int64 error:string
LeaseRevokeRequest ID:int64
LeaseRevokeResponse header:ResponseHeader
LeaseKeepAliveRequest ID:int64
LeaseKeepAliveResponse header:ResponseHeader ID:int64 TTL:int64
LeaseTimeToLiveRequest ID:int64 keys:bool
LeaseTimeToLiveResponse header:ResponseHeader ID:int64 TTL:int64 grantedTTL:int64 keys:bytes*
LeaseLeasesRequest
LeaseStatus ID:int64
LeaseLeasesResponse header:ResponseHeader leases:LeaseStatus*

Member ID:uint64 name:string peerURLs:string* clientURLs:string* isLearner:bool
MemberAddRequest peerURLs:string* isLearner:bool
MemberAddResponse header:ResponseHeader member:Member members:Member*
MemberRemoveRequest ID:uint64
MemberUpdateRequest ID:uint64 peerURLs:string*
MemberListRequest linearizable:bool
MemberPromoteRequest ID:uint64
MemberRemoveResponse header:ResponseHeader members:Member*
MemberUpdateResponse header:ResponseHeader members:Member*
MemberListResponse header:ResponseHeader members:Member*
MemberPromoteResponse header:ResponseHeader members:Member*

AlarmRequest action:AlarmAction memberID:uint64 alarm:AlarmType
AlarmMember memberID:uint64 alarm:AlarmType
AlarmResponse header:ResponseHeader alarms:AlarmMember*
StatusRequest
StatusResponse header:ResponseHeader version:string dbSize:int64 leader:uint64 raftIndex:uint64 raftTerm:uint64
    raftAppliedIndex:uint64 errors:string* dbSizeInUse:int64 isLearner:bool storageVersion:string dbSizeQuota:int64
    downgradeInfo:DowngradeInfo
DowngradeInfo enabled:bool targetVersion:string
DefragmentRequest
DefragmentResponse header:ResponseHeader
HashRequest
HashResponse header:ResponseHeader hash:uint32
HashKVRequest revision:int64
HashKVResponse header:ResponseHeader hash:uint32 compact_revision:int64 hash_revision:int64
MoveLeaderRequest targetID:uint64
MoveLeaderResponse header:ResponseHeader
SnapshotRequest
SnapshotResponse header:ResponseHeader remaining_bytes:uint64 blob:bytes version:string

WalRecord type:int64 crc:uint32 data:bytes
WalMetadata NodeID:uint64 ClusterID:uint64
WalSnapshot index:uint64
RaftEntry Type:uint32 Term:uint64 Index:uint64 Data:bytes
RaftConfChange id:uint64 type:uint32 node_id:uint64 context:bytes

AuthStatusRequest
AuthStatusResponse header:ResponseHeader enabled:bool authRevision:uint64
AuthEnableRequest
AuthEnableResponse header:ResponseHeader
AuthDisableRequest
AuthDisableResponse header:ResponseHeader
AuthenticateRequest name:string password:string
AuthenticateResponse header:ResponseHeader token:string
AuthUserAddRequest name:string password:string options:UserAddOptions hashedPassword:string
AuthUserAddResponse header:ResponseHeader
AuthUserGetRequest name:string
AuthUserGetResponse header:ResponseHeader roles:string*
AuthUserListRequest
AuthUserListResponse header:ResponseHeader users:string*
AuthUserDeleteRequest name:string
AuthUserDeleteResponse header:ResponseHeader
AuthUserChangePasswordRequest name:string password:string hashedPassword:string
AuthUserChangePasswordResponse header:ResponseHeader
AuthUserGrantRoleRequest user:string role:string
AuthUserGrantRoleResponse header:ResponseHeader
AuthUserRevokeRoleRequest name:string role:string
AuthUserRevokeRoleResponse header:ResponseHeader
AuthRoleAddRequest name:string
AuthRoleAddResponse header:ResponseHeader
AuthRoleGetRequest role:string
AuthRoleGetResponse header:ResponseHeader perm:Permission*
AuthRoleListRequest
AuthRoleListResponse header:ResponseHeader roles:string*
AuthRoleDeleteRequest role:string
AuthRoleDeleteResponse header:ResponseHeader
AuthRoleGrantPermissionRequest name:string perm:Permission
AuthRoleGrantPermissionResponse header:ResponseHeader
AuthRoleRevokePermissionRequest role:string key:bytes range_end:bytes
AuthRoleRevokePermissionResponse header:ResponseHeader

package v3lockpb
LockRequest name:bytes lease:int64
LockResponse header:ResponseHeader key:bytes
UnlockRequest key:bytes
UnlockResponse header:ResponseHeader

package v3electionpb
CampaignRequest name:bytes lease:int64 value:bytes
CampaignResponse header:ResponseHeader leader:LeaderKey
LeaderKey name:bytes key:bytes rev:int64 lease:int64
LeaderRequest name:bytes
LeaderResponse header:ResponseHeader kv:KeyValue
ResignRequest leader:LeaderKey
ResignResponse header:ResponseHeader
ProclaimRequest leader:LeaderKey value:bytes
ProclaimResponse header:ResponseHeader

package grpc.health.v1
HealthCheckRequest service:string
HealthCheckResponse status:ServingStatus

package grpc.reflection.v1
ServerReflectionRequest host:string file_by_filename:string?=3 file_containing_symbol:string?
    file_containing_extension:ExtensionRequest? all_extension_numbers_of_type:string? list_services:string?
ExtensionRequest containing_type:string extension_number:int32
ServerReflectionResponse valid_host:string original_request:ServerReflectionRequest
    file_descriptor_response:FileDescriptorResponse?=4 all_extension_numbers_response:ExtensionNumberResponse?
    list_services_response:ListServiceResponse? error_response:ErrorResponse?
FileDescriptorResponse file_descriptor_proto:bytes*
ExtensionNumberResponse base_type_name:string extension_number:int32*
ListServiceResponse service:ServiceResponse*
ServiceResponse name:string
ErrorResponse error_code:int32 error_message:string

package google.protobuf
FileDescriptorProto name:string package:string dependency:string* message_type:DescriptorProto*
    enum_type:EnumDescriptorProto* service:ServiceDescriptorProto* syntax:string=12
DescriptorProto name:string field:FieldDescriptorProto* enum_type:EnumDescriptorProto*=4
    oneof_decl:OneofDescriptorProto*=8
FieldDescriptorProto name:string number:int32=3 label:int32 type:int32 type_name:string oneof_index:int32?=9
OneofDescriptorProto name:string
EnumDescriptorProto name:string value:EnumValueDescriptorProto*
EnumValueDescriptorProto name:string number:int32?
ServiceDescriptorProto name:string method:MethodDescriptorProto*
MethodDescriptorProto name:string input_type:string output_type:string client_streaming:bool=5 server_streaming:bool
"""

ONEOFS: Final[Mapping[str, str]] = {
    "Compare": "target_union",
    "RequestOp": "request",
    "ResponseOp": "response",
    "WatchRequest": "request_union",
    "ServerReflectionRequest": "message_request",
    "ServerReflectionResponse": "message_response",
}
"""Maps each message that has a `oneof` to the name of that `oneof`."""

ENUMS: Final[Mapping[str, tuple[str, ...]]] = {
    "EventType": ("PUT", "DELETE"),
    "SortOrder": ("NONE", "ASCEND", "DESCEND"),
    "SortTarget": ("KEY", "VERSION", "CREATE", "MOD", "VALUE"),
    "CompareResult": ("EQUAL", "GREATER", "LESS", "NOT_EQUAL"),
    "CompareTarget": ("VERSION", "CREATE", "MOD", "VALUE", "LEASE"),
    "FilterType": ("NOPUT", "NODELETE"),
    "AlarmType": ("NONE", "NOSPACE", "CORRUPT"),
    "AlarmAction": ("GET", "ACTIVATE", "DEACTIVATE"),
    "Type": ("READ", "WRITE", "READWRITE"),
    "ServingStatus": ("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"),
}
"""The value names of each protobuf enum. A name's position in the tuple is its number."""


@frozen
class Field:
    """A field of a message."""

    name: str
    number: int
    type: str
    is_repeated: bool = False
    is_oneof: bool = False


def _fields(words: list[str]) -> Iterator[Field]:
    number = 0
    for word in words:
        name, _, rest = word.partition(":")
        kind, _, stated = rest.partition("=")
        number = int(stated) if stated else number + 1
        yield Field(name, number, kind.rstrip("*?"), is_repeated="*" in kind, is_oneof="?" in kind)


def _packages(text: str) -> Iterator[tuple[str, dict[str, tuple[Field, ...]]]]:
    for section in text.replace("\n    ", " ").split("package ")[1:]:
        package, *lines = section.split("\n")
        yield package, {name: tuple(_fields(words)) for name, *words in map(str.split, filter(None, lines))}


PACKAGES: Final[Mapping[str, Mapping[str, tuple[Field, ...]]]] = dict(_packages(_TEXT))
"""The messages of each package."""
MESSAGES: Final[Mapping[str, tuple[Field, ...]]] = {
    name: fields for messages in PACKAGES.values() for name, fields in messages.items()
}
"""All messages by name."""
