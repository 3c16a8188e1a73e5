// SPDX-License-Identifier: Apache-2.0
// The asm labels are Itanium C++ ABI mangled names. If a wrapped declaration changes, update them here and in
// meson.build.
#include "tests/simulation/product_seams.hpp"

#include <string>

#include "runtime/cluster/divergence/checkpoint_agreement.hpp"
#include "runtime/cluster/read_index.hpp"
#include "runtime/cluster/stored_log.hpp"
#include "runtime/executor/session_table.hpp"
#include "runtime/sequencer/sequencer.hpp"

namespace lockstep::testing {

using cluster::AgreementVerdict;
using cluster::CheckpointAgreement;
using cluster::ReadIndex;
using cluster::StoredLog;

ProductSeams& product_seams() {
  static ProductSeams seams;
  return seams;
}

using MadeEngine = Result<std::unique_ptr<consensus::Engine>>;
MadeEngine real_make_raft_engine(const consensus::RaftOptions&) asm(
    "__real__ZN8lockstep9consensus16make_raft_engineERKNS0_11RaftOptionsE");
Result<StoredLog> real_read_stored_log(Disk&, const std::string&, const HardState&, const SnapshotReader*) asm(
    "__real__ZN8lockstep7cluster15read_stored_logERNS_4DiskERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEERKNS_"
    "9HardStateEPKNS_14SnapshotReaderE");
AgreementVerdict real_note(CheckpointAgreement*, consensus::NodeId, const Checkpoint&) asm(
    "__real__ZN8lockstep7cluster19CheckpointAgreement4noteEmRKNS_10CheckpointE");
int real_work(ReadIndex*, std::int64_t, const consensus::Status&, const consensus::Membership&, consensus::Index, const ReadIndex::Ask&) asm(
    "__real__ZN8lockstep7cluster9ReadIndex4workElRKNS_9consensus6StatusERKSt6vectorINS2_6MemberESaIS7"
    "_EEmRKSt8functionIFvmRKNS0_8TermBodyEEE");
SessionTable::Admission real_admit(SessionTable*, std::uint64_t, std::uint64_t, std::uint32_t,
                                   std::int64_t) asm("__real__ZN8lockstep12SessionTable5admitEmmjl");
JournalPosition real_position_after(const BatchHeader&) asm("__real__ZN8lockstep14position_afterERKNS_11BatchHeaderE");
void real_rewind_to(Sequencer*,
                    const JournalPosition&) asm("__real__ZN8lockstep9Sequencer9rewind_toERKNS_15JournalPositionE");

MadeEngine wrapped_make_raft_engine(const consensus::RaftOptions& given) asm(
    "__wrap__ZN8lockstep9consensus16make_raft_engineERKNS0_11RaftOptionsE");
MadeEngine wrapped_make_raft_engine(const consensus::RaftOptions& given) {
  consensus::RaftOptions options = given;
  if (product_seams().options) product_seams().options(options);
  MadeEngine made = real_make_raft_engine(options);
  if (made && product_seams().engine) made = product_seams().engine(options.id, std::move(*made));
  return made;
}

Result<StoredLog>
wrapped_read_stored_log(Disk& disk, const std::string& directory, const HardState& state, const SnapshotReader* snapshot) asm(
    "__wrap__ZN8lockstep7cluster15read_stored_logERNS_4DiskERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEERKNS_"
    "9HardStateEPKNS_14SnapshotReaderE");
Result<StoredLog> wrapped_read_stored_log(Disk& disk, const std::string& directory, const HardState& state,
                                          const SnapshotReader* snapshot) {
  Result<StoredLog> log = real_read_stored_log(disk, directory, state, snapshot);
  if (log && product_seams().restart_commits_all)
    log->commit_index = log->state.first_index - 1 + log->state.entries.size();
  return log;
}

AgreementVerdict wrapped_note(CheckpointAgreement* self, consensus::NodeId node, const Checkpoint& checkpoint) asm(
    "__wrap__ZN8lockstep7cluster19CheckpointAgreement4noteEmRKNS_10CheckpointE");
AgreementVerdict wrapped_note(CheckpointAgreement* self, consensus::NodeId node, const Checkpoint& checkpoint) {
  return product_seams().ignore_checkpoints ? AgreementVerdict{} : real_note(self, node, checkpoint);
}

int wrapped_work(ReadIndex* self, std::int64_t now_ns, const consensus::Status& status, const consensus::Membership& members, consensus::Index executed, const ReadIndex::Ask& ask) asm(
    "__wrap__ZN8lockstep7cluster9ReadIndex4workElRKNS_9consensus6StatusERKSt6vectorINS2_6MemberESaIS7"
    "_EEmRKSt8functionIFvmRKNS0_8TermBodyEEE");
/// Fakes every voter's ReadIndex confirmation if skip_leadership_check is set.
int wrapped_work(ReadIndex* self, std::int64_t now_ns, const consensus::Status& status,
                 const consensus::Membership& members, consensus::Index executed, const ReadIndex::Ask& ask) {
  const auto assume = [self](consensus::NodeId voter, const cluster::TermBody& question) {
    self->take_reply(voter, question);
  };
  if (!product_seams().skip_leadership_check) return real_work(self, now_ns, status, members, executed, ask);
  const int done = real_work(self, now_ns, status, members, executed, assume);
  return done + real_work(self, now_ns, status, members, executed, assume);
}

SessionTable::Admission wrapped_admit(SessionTable* self, std::uint64_t session, std::uint64_t request,
                                      std::uint32_t ack_distance,
                                      std::int64_t stamp_ns) asm("__wrap__ZN8lockstep12SessionTable5admitEmmjl");
SessionTable::Admission wrapped_admit(SessionTable* self, std::uint64_t session, std::uint64_t request,
                                      std::uint32_t ack_distance, std::int64_t stamp_ns) {
  SessionTable::Admission admission = real_admit(self, session, request, ack_distance, stamp_ns);
  if (product_seams().skip_deduplication && admission.verdict == Verdict::replied) admission.verdict = Verdict::fresh;
  return admission;
}

JournalPosition wrapped_position_after(const BatchHeader& batch) asm(
    "__wrap__ZN8lockstep14position_afterERKNS_11BatchHeaderE");
JournalPosition wrapped_position_after(const BatchHeader& batch) {
  JournalPosition position = real_position_after(batch);
  if (product_seams().drop_timestamps) position.time_ns = 0;
  return position;
}

void wrapped_rewind_to(Sequencer* self, const JournalPosition& end) asm(
    "__wrap__ZN8lockstep9Sequencer9rewind_toERKNS_15JournalPositionE");
void wrapped_rewind_to(Sequencer* self, const JournalPosition& end) {
  if (!product_seams().skip_rewind) real_rewind_to(self, end);
}

}  // namespace lockstep::testing
