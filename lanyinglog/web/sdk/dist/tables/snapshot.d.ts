import { Cursor } from "../consumer/cursor.js";
import { type Lineage } from "../lineage.js";
import type { Servers } from "../network/discovery.js";
import { Row, type RowPage } from "../rows.js";
/** A page, and the eras of the log that it was read from. */
export type ReadResult = [RowPage, Lineage];
/** The rows of `table` whose keys begin with `prefix`, and are among `keys` if that is given. */
export interface Selection {
    table: string;
    prefix: string;
    keys?: Set<string>;
}
/** Returns the rows of the page `first` and of all later pages, which `readAfter` reads, sorted by key. */
export declare function atOneSeq(servers: Servers, { table, prefix, keys }: Selection, first: ReadResult, readAfter: (after: string) => Promise<ReadResult>, timeout: number): Promise<Row[]>;
/** A cursor for the changes after the seq `after`. A restore lowers its `until`. */
export declare function cursorOfChanges(table: string, prefix: string, after: number, until: number | null, eras: Lineage): Cursor;
