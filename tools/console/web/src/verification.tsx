// SPDX-License-Identifier: Apache-2.0
// Tells how far the result of a replay can be trusted.
import type { ComponentChildren } from "preact";
import { Code, Notice, count, sentence } from "./components";
import { link } from "./route";
import type { Replay, Verification } from "./types";

const maxToldReplies = 20;

export const seqsText = ({ first_seq, last_seq }: { first_seq: number; last_seq: number }) =>
  first_seq < last_seq ? `${count(first_seq)} to ${count(last_seq)}` : count(first_seq);

/** Returns true if the replay has run its whole range. Only then does an empty result mean that nothing happened. */
export const isWhole = ({ verification, error }: Replay) =>
  !error && !verification?.left_out?.length && ["equal", "incomplete"].includes(verification?.verdict ?? "");

function BreakNotice({ text, told = [] }: NonNullable<Verification["breaks"]>[number]) {
  return (
    <Notice kind="warning">
      <div class="in-break">
        <b>{sentence(text)}</b>
        {told.length === 0 && <div>This copy has no record of what they were told.</div>}
        {told.slice(0, maxToldReplies).map(({ seq, reply }) => (
          <div>
            The client of <a href={link("trace", { at: seq })}>seq {count(seq)}</a> was told <Code text={reply} />
          </div>
        ))}
        {told.length > maxToldReplies && (
          <div>
            <a href={link("journal", { from: told[maxToldReplies].seq })}>{count(told.length - maxToldReplies)} more</a>
          </div>
        )}
      </div>
      <a href={link("timeline")}>Timeline</a>
    </Notice>
  );
}

/** Shows the errors, the omitted parts and the breaks of a replay. */
function Caveats({ replay: { verification, error } }: { replay: Replay }) {
  const { verdict, reason = "", breaks = [], left_out = [] } = verification ?? {};
  return (
    <>
      {(error || !verdict || verdict === "failed") && (
        <Notice kind="bad">
          <span class="error">
            <b>The replay failed.</b> {error ?? reason}
          </span>
        </Notice>
      )}
      {verdict === "diverged" && (
        <Notice kind="bad">
          <span>
            <b>This replay differs from what the node computed.</b> {reason && sentence(reason)}
          </span>
        </Notice>
      )}
      {left_out.map((part) => (
        <Notice kind="warning">
          <span class="left-out">
            <b>Left out: seq {seqsText(part)}.</b> {sentence(part.reason)}
          </span>
        </Notice>
      ))}
      {breaks.map((each) => (
        <BreakNotice {...each} />
      ))}
    </>
  );
}

/** Shows a replay's result, with its caveats above it and the check of its hashes below it. */
export function Verified({ replay, children }: { replay: Replay; children: ComponentChildren }) {
  const { verdict, reason } = replay.verification ?? {};
  return (
    <>
      <Caveats replay={replay} />
      {children}
      {verdict === "equal" && isWhole(replay) && (
        <p class="note">
          <span class="check">✓</span> This replay matches the hashes that the node recorded.
        </p>
      )}
      {verdict === "incomplete" && isWhole(replay) && (
        <p class="note">This replay could not be checked against the node's hashes: {reason}.</p>
      )}
    </>
  );
}
