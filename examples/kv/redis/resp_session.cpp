// SPDX-License-Identifier: Apache-2.0
#include "examples/kv/redis/resp_session.hpp"

namespace lockstep {

bool RespTransaction::add_message(const resp::Command& command) {
  if (actor_ != Address{} && actor_ != command.to()) return false;
  actor_ = command.to();
  add({.message_type = command.message_type(), .shape = command.shape()}, command.payload());
  return true;
}

void RespTransaction::add_reply(std::string_view encoded) {
  add({}, std::as_bytes(std::span(encoded)));
}

void RespTransaction::add(Step step, std::span<const std::byte> bytes) {
  if (is_aborted_) return;
  step.offset = static_cast<std::uint32_t>(data_.size());
  step.bytes = static_cast<std::uint32_t>(bytes.size());
  steps_.push_back(step);
  data_.resize(step.offset + ((step.bytes + 15U) & ~15U));
  std::ranges::copy(bytes, data_.data() + step.offset);
}

void RespTransaction::abort() {
  *this = {};
  is_aborted_ = true;
}

std::vector<resp::Queued> RespTransaction::messages() const {
  std::vector<resp::Queued> found;
  for (const Step& step : steps_)
    if (step.message_type != 0) found.push_back({step.message_type, data_.data() + step.offset});
  return found;
}

void RespTransaction::render(const resp::Application& application, resp::Reply reply, resp::Protocol protocol,
                             std::string& output) const {
  resp::Writer out(output, protocol);
  out.array(steps_.size());
  std::uint32_t next = 0;
  for (const Step& step : steps_) {
    if (step.message_type == 0) {
      output.append(reinterpret_cast<const char*>(data_.data()) + step.offset, step.bytes);
      continue;
    }
    reply.shape = step.shape;
    reply.step = next++;
    application.render(reply, out);
  }
}

}  // namespace lockstep
