// SPDX-License-Identifier: Apache-2.0
#include "cluster/log_entry.hpp"

#include <fmt/format.h>

#include <optional>

#include "control_generated.h"
#include "lockstep/detail/message.hpp"

namespace lockstep::cluster {

consensus::Descriptor descriptor_of(const BatchHeader& batch) {
  return {.batch = batch.index,
          .first_seq = batch.first_seq,
          .first_stamp_ns = batch.first_time_ns,
          .last_stamp_ns = batch.last_time_ns,
          .digest = batch.payload_digest,
          .payload_bytes = batch.payload_bytes,
          .records = batch.record_count,
          .flags = 0};
}

bool is_no_op(const BatchView& batch) {
  const auto only = batch.header->record_count == 1 ? RecordCursor(batch.payload).next() : std::nullopt;
  return only && only->header->kind == RecordKind::no_op;
}

Result<consensus::Entry> entry_of(consensus::Term term, const BatchView& batch) {
  RecordCursor records(batch.payload);
  std::optional<RecordView> record = records.next();
  if (record && record->header->kind == RecordKind::genesis) record = records.next();
  if (!record) return consensus::batch_entry(term, descriptor_of(*batch.header));
  if (is_no_op(batch)) return consensus::no_op_entry(term);
  if (record->header->kind != RecordKind::membership) return consensus::batch_entry(term, descriptor_of(*batch.header));
  auto membership = LOCKSTEP_TRY(decode_membership(record->payload));
  return consensus::membership_entry(term, std::move(membership));
}

std::vector<std::byte> encode(const consensus::Membership& membership) {
  flatbuffers::FlatBufferBuilder fbb;
  fbb.ForceDefaults(true);
  std::vector<flatbuffers::Offset<control::Member>> members;
  for (const consensus::Member& member : membership) {
    const auto address = fbb.CreateString(member.address);
    members.push_back(control::CreateMember(fbb, member.id, address, static_cast<control::MemberRole>(member.role)));
  }
  const auto list = fbb.CreateVector(members);
  fbb.Finish(control::CreateMembership(fbb, list));
  const auto bytes = std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize()));
  return {bytes.begin(), bytes.end()};
}

Result<consensus::Membership> decode_membership(std::span<const std::byte> payload) {
  static_assert(static_cast<int>(consensus::MemberRole::learner) == static_cast<int>(control::MemberRole::learner));
  static_assert(static_cast<int>(consensus::MemberRole::voter) == static_cast<int>(control::MemberRole::voter));
  static_assert(static_cast<int>(consensus::MemberRole::spare) == static_cast<int>(control::MemberRole::spare));
  // Record payloads are always 16-byte aligned, so they can be verified without copying.
  if (!verify<control::Membership>(payload))
    return fail(ErrorCode::corrupt, "membership record is not a valid lockstep.control.Membership");
  consensus::Membership membership;
  if (const auto* const members = decode<control::Membership>(payload.data()).members(); members != nullptr)
    for (const control::Member* const member : *members)
      membership.push_back({member->id(), member->address() == nullptr ? "" : member->address()->str(),
                            static_cast<consensus::MemberRole>(member->role())});
  if (const auto fault = consensus::fault_of(membership); !fault.empty())
    return fail(ErrorCode::corrupt, fmt::format("invalid membership record: {}", fault));
  return membership;
}

}  // namespace lockstep::cluster
