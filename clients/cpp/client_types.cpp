// SPDX-License-Identifier: Apache-2.0
#include "lockstep/client_types.hpp"

#include <cstring>

namespace lockstep {

Reply::Reply(std::uint64_t request, std::uint32_t message_type, std::span<const std::byte> payload, bool is_refusal,
             std::uint64_t seq)
    : request_(request),
      seq_(seq),
      message_type_(message_type),
      is_refusal_(is_refusal),
      bytes_(payload.size()),
      units_(std::make_unique_for_overwrite<Unit[]>((payload.size() + sizeof(Unit) - 1) / sizeof(Unit) + 1)) {
  if (!payload.empty()) std::memcpy(units_.get(), payload.data(), payload.size());
  reinterpret_cast<char*>(units_.get())[bytes_] = '\0';  // The C API returns JSON as a string.
}

}  // namespace lockstep
