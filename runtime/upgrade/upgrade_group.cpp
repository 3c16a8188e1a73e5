// SPDX-License-Identifier: Apache-2.0
#include "runtime/upgrade/upgrade_group.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

namespace lockstep {
namespace {

constexpr std::size_t upgrade_text_bytes = 32U << 10U;

bool carries_record(UpgradeStep step) {
  return step == UpgradeStep::rehearsed || step == UpgradeStep::caught_up || step == UpgradeStep::migrated;
}

}  // namespace

UpgradeMessage upgrade_failure(std::string reason) {
  return {.header = {.step = UpgradeStep::failed}, .record = {.reason = std::move(reason)}};
}

std::vector<std::byte> encode(const UpgradeMessage& message) {
  UpgradeRecord record = message.record;
  record.reason.resize(std::min(record.reason.size(), upgrade_text_bytes));
  const auto text = std::as_bytes(std::span(record.reason));
  const auto payload = carries_record(message.header.step) ? encode(record) : std::vector(text.begin(), text.end());
  std::vector<std::byte> bytes(sizeof message.header + payload.size());
  std::ranges::copy(payload, std::ranges::copy(object_bytes(message.header), bytes.begin()).out);
  return bytes;
}

Result<UpgradeMessage> decode_upgrade_message(std::span<const std::byte> bytes) {
  UpgradeMessage message;
  UpgradeMessageHeader& header = message.header;
  if (bytes.size() < sizeof header) return fail(ErrorCode::corrupt, "an upgrade message is shorter than its header");
  std::memcpy(&header, bytes.data(), sizeof header);
  if (header.version != UpgradeMessageHeader{}.version || header.step < UpgradeStep::rehearse ||
      header.step > UpgradeStep::caught_up)
    return fail(ErrorCode::corrupt, "an upgrade message has an unknown version or kind");
  const auto payload = bytes.subspan(sizeof header);
  if (carries_record(header.step))
    message.record = LOCKSTEP_TRY(decode_upgrade(payload));
  else
    message.record.reason.assign(reinterpret_cast<const char*>(payload.data()), payload.size());
  return message;
}

}  // namespace lockstep
