// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/upgrade_record.hpp"

#include <algorithm>
#include <cstring>

#include "control_generated.h"
#include "lockstep/detail/message.hpp"

namespace lockstep {
namespace {

using StoredBytes = flatbuffers::Vector<std::uint8_t>;

Result<Genesis> nested_genesis(const StoredBytes& stored) {
  const std::vector<std::uint8_t> aligned(stored.data(), stored.data() + stored.size());
  return decode_genesis(std::as_bytes(std::span(aligned)));
}

template <class T>
bool copy_exactly(const StoredBytes& stored, T& into) {
  if (stored.size() != sizeof into) return false;
  std::memcpy(static_cast<void*>(&into), stored.data(), sizeof into);
  return true;
}

}  // namespace

std::vector<std::byte> encode(const UpgradeRecord& record) {
  flatbuffers::FlatBufferBuilder fbb;
  const auto store = [&](std::span<const std::byte> field) {
    return fbb.CreateVector(reinterpret_cast<const std::uint8_t*>(field.data()), field.size());
  };
  const auto from = store(encode(record.from));
  const auto to = store(encode(record.to));
  const auto old_build = store(object_bytes(record.old_build));
  const auto new_build = store(object_bytes(record.new_build));
  const auto old_root = store(object_bytes(record.old_root));
  const auto new_root = store(object_bytes(record.new_root));
  const auto reason = fbb.CreateString(record.reason);
  fbb.Finish(control::CreateUpgrade(fbb, from, to, old_build, new_build, old_root, new_root, reason));
  const auto bytes = std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize()));
  return {bytes.begin(), bytes.end()};
}

Result<UpgradeRecord> decode_upgrade(std::span<const std::byte> payload) {
  const auto invalid = fail(ErrorCode::corrupt, "an upgrade record is not a valid lockstep.control.Upgrade");
  if (!verify<control::Upgrade>(payload)) return invalid;
  const auto& read = decode<control::Upgrade>(payload.data());
  UpgradeRecord record{.reason = read.reason()->str()};
  record.from = LOCKSTEP_TRY(nested_genesis(*read.old_genesis()));
  record.to = LOCKSTEP_TRY(nested_genesis(*read.new_genesis()));
  if (record.to.release <= record.from.release || !copy_exactly(*read.old_build(), record.old_build) ||
      !copy_exactly(*read.new_build(), record.new_build) || !copy_exactly(*read.old_root(), record.old_root) ||
      !copy_exactly(*read.new_root(), record.new_root))
    return invalid;
  return record;
}

Result<std::optional<Activation>> activation_in(const BatchView& batch) {
  if (!is_only(batch, RecordKind::activate)) return std::nullopt;
  const RecordView stored = *RecordCursor(batch.payload).next();
  UpgradeRecord record = LOCKSTEP_TRY(decode_upgrade(stored.payload));
  return Activation{std::move(record), position_after(*batch.header), operator_of(stored)};
}

Result<Genesis> next_release(const Genesis& current, const Limits& limits, std::uint64_t application,
                             std::uint32_t declared_release, std::uint64_t frozen_batch) {
  Genesis next(limits, application, current.cluster_seed);
  next.release = std::max(current.release + 1, declared_release);
  next.frozen_batch = frozen_batch;
  next.hash_secret = current.hash_secret;
  LOCKSTEP_TRY(validate(next));
  return next;
}

}  // namespace lockstep
