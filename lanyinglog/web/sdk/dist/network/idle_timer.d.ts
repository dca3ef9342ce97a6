export declare class IdleTimer {
    private readonly _close;
    private _timer;
    constructor(_close: () => void);
    _start(): void;
    _stop(): void;
}
